"""What commands and daemons share: errors, standard streams, signals, child processes and logs."""
