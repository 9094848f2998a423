# client.pl METHOD URL PAUSE LOG: sends requests to URL/ID, with the ID as their body, until SIGTERM.
# Each adds a line to LOG: the ID, the status and the answer. A POST is never repeated.
use strict;
use warnings;
use HTTP::Tiny;
use Sys::Hostname;
use Time::HiRes qw(sleep time);

my ($method, $url, $pause, $path) = @ARGV;
my $end = time + 3600;
$SIG{TERM} = sub { $end = 0 };
open my $log, '>>', $path or die $!;
my %headers = $ENV{TOKEN} ? ('X-Consul-Token' => $ENV{TOKEN}) : ();
my $http = HTTP::Tiny->new(timeout => 20, keep_alive => $ENV{KEEP_ALIVE} // 0, default_headers => \%headers);
while (time < $end) {
    my $id = sprintf '%s-%.3f', hostname, time;
    my $reply = $http->request($method, "$url/$id", {content => $id});
    syswrite $log, "$id $reply->{status} " . join(' ', split ' ', $reply->{content} // '') . "\n";
    sleep $pause;
}
