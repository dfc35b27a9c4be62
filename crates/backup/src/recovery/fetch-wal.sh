#!/bin/sh
# The restore_command of a recovery server. A status above 125 aborts recovery; PostgreSQL takes any other
# failure for the end of the WAL.
#
# Usage: fetch-wal.sh FILE PATH none|used|all PG_WALDUMP PGBACKREST [OPTION]...
set -u
file=$1 path=$2 refused=$3 waldump=$4
shift 4

for pause in 1 2 none; do
    said=$("$@" archive-get "$file" "$path" 2>&1)
    case $? in 0) break ;; 1) exit 1 ;; esac
    if [ "$pause" = none ]; then
        printf 'FATAL:  could not fetch %s: %s\n' "$file" "$said" | head -n 1 >&2
        exit 200
    fi
    sleep "$pause"
done
case $refused:$file in none:* | *.history) exit 0 ;; esac

# CREATE TABLESPACE is replayed with its original path, where a live server may have its files.
link=${0%/*}/$file
if [ ! -x "$waldump" ] || ! ln -sf "$PWD/$path" "$link"; then
    echo "FATAL:  could not run $waldump" >&2
    exit 200
fi
created=$("$waldump" -r Tablespace "$link" 2>/dev/null | sed -n 's|.*desc: CREATE \([0-9]*\) "\(/.*\)"$|\1 \2|p')
rm -f "$link"
printf '%s\n' "$created" | while read -r oid location; do
    if [ -z "$oid" ] || [ "$(readlink "pg_tblspc/$oid")" = "$location" ]; then
        continue
    fi
    set -- "$location"/PG_*
    if [ "$refused" = all ] || [ -e "$1" ]; then
        echo "refused tablespace: $location" >&2
        exit 200
    fi
done
