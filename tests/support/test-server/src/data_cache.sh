# Fills a data folder: by a copy of one that was made before, or by making it and keeping a copy. $1: where the copy is
# kept; $2: the data folder; then the command line that makes it.
kept=$1 data=$2
shift 2
if [ -d "$kept" ]; then
    cp -a "$kept" "$data" && exit
    rm -rf "$data"
fi
"$@" || exit

# Whoever is first keeps it. That it can't be kept is no reason not to use it.
{
    new=$(mktemp -d "$kept.XXXXXX") || exit 0
    # A server has a name of its own.
    cp -a "$data/." "$new" && rm -f "$new/auto.cnf" && mv -T "$new" "$kept"
    rm -rf "$new"
} 2>/dev/null
exit 0
