# An HTTP server on port 8090 that answers each request with its host's name, after 50 ms.
# SIGTERM ends it at once, so calls must have left it by then.
use strict;
use warnings;
use IO::Socket::INET;
use Sys::Hostname;
use Time::HiRes 'sleep';

$SIG{CHLD} = 'IGNORE';
my $name = hostname;
my $listener = IO::Socket::INET->new(LocalAddr => '127.0.0.1:8090', Listen => 64, ReuseAddr => 1) or die $!;
while (my $peer = $listener->accept) {
    next if fork // die $!;
    close $listener;
    local $/ = "\r\n\r\n";
    while (my $head = <$peer>) {
        read $peer, my $body, $1 if $head =~ /^content-length: *(\d+)/im;
        sleep 0.05;
        printf $peer "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", length $name, $name;
    }
    exit;
}
