# Initializes and runs the server in $FOLDER until standard input is closed. Standard input is a pipe from the test
# process, so the kernel closes it no matter how that process ends. $INIT and $SERVE are command lines, quoted for the
# shell.
#
# The script prints only the server's process id. The server keeps the same output open as its descriptor 3 and never
# writes to it, so the reader sees end-of-file when the server exits.

# A signal may interrupt the `read` below, but must not prevent the cleanup after it. SIGPIPE occurs if the test process
# has ended before the process id is printed.
trap : HUP INT TERM PIPE
exec 2>>"$FOLDER/log"

if eval "$INIT" </dev/null >&2; then
    eval "exec $SERVE" </dev/null 3>&1 >&2 &
    echo $!
fi
exec >&-

read -r _
[ -z "$!" ] || kill -9 $! && wait
rm -rf "$FOLDER"
