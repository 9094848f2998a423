"""The program in the Helm chart's Deployment ``lictor-admin``, which sets the cluster up."""
