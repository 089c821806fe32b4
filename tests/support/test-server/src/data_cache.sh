# Fills a data folder by copying a cached one. If there is none, initializes the folder and caches a copy.
#
# $1 is the path of the cached copy, and $2 is the data folder. The other arguments are the command that initializes it.
kept=$1 data=$2
shift 2
if [ -d "$kept" ]; then
    cp -a "$kept" "$data" && exit
    rm -rf "$data"
fi
"$@" || exit

# If several processes get here at once, the first rename wins. The data folder is usable even if it can't be cached, so
# errors are ignored.
{
    new=$(mktemp -d "$kept.XXXXXX") || exit 0
    # auto.cnf holds the server's UUID, which must differ between servers.
    cp -a "$data/." "$new" && rm -f "$new/auto.cnf" && mv -T "$new" "$kept"
    rm -rf "$new"
} 2>/dev/null
exit 0
