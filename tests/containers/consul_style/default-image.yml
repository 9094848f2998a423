# The image without REPLACE_CONSUL needs no capability, no user and no writable configuration folder.
services:
  no-command:
    image: lictor-default
    cap_drop: [ALL]
    read_only: true
  restricted:
    image: lictor-default
    command: agent -server -bootstrap-expect=1
    environment:
      CONSUL_LOCAL_CONFIG: '{"node_name": "local"}'
    cap_drop: [ALL]
    read_only: true
    tmpfs: [/tmp]
    security_opt: [no-new-privileges]
