# Takes a port of loopback as soon as it is free, and prints what arrives there for ten seconds.
use IO::Socket::INET;
$| = 1;
alarm 300;
until ($server = IO::Socket::INET->new(LocalAddr => "127.0.0.1:$ARGV[0]", Listen => 64, ReuseAddr => 1)) {
    select undef, undef, undef, 0.02;
}
print "listening\n";
alarm 10;
while ($caller = $server->accept) {
    sysread $caller, $data, 4096;
    print "received ", $data =~ s/[^ -~]/ /gr, "\n";
    close $caller;
}
