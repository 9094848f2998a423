# Completes Lictor's commands and flags, and otherwise file names.
_lictor() {
  mapfile -t COMPREPLY < <("$1" -complete "${COMP_WORDS[@]:1:COMP_CWORD-1}" "$2" 2>/dev/null)
}
complete -o default -F _lictor lictor
