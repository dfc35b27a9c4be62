#!/bin/sh
# The restore_command of a recovery server. A status above 125 aborts recovery; PostgreSQL takes any other
# failure for the end of the WAL.
#
# CREATE TABLESPACE is replayed with its original path, where another server may have its files. Every segment
# is therefore searched for it, while the next one is downloaded.
#
# Usage: fetch-wal.sh FILE PATH used|all PG_WALDUMP PGBACKREST [OPTION]...
set -eu
file=$1 path=$2 refused=$3 waldump=$4 work=${0%/*}/wal
shift 4
# A failure of the shell itself must not pass for the end of the WAL.
status=200
trap 'exit "$status"' EXIT
leave() { status=$1 && exit; }
fail() { printf 'FATAL:  %s\n' "$1" | head -n 1 >&2 && exit; }

if ! { [ -e "$work/$file.ready" ] && mv "$work/$file.ready" "$path"; }; then
    for pause in 1 2 none; do
        said=$("$@" archive-get "$file" "$path" 2>&1) && break
        [ $? != 1 ] || leave 1
        [ "$pause" != none ] || fail "could not fetch $file: $said"
        sleep "$pause"
    done
fi
case $file in *.history) leave 0 ;; esac

size=$(wc -c <"$path") timeline=${file%????????????????} number=${file#????????}
start=$(((0x${number%????????} << 32) + 0x${number#????????} * size))
name_at() { printf '%s%08X%08X' "$timeline" $(($1 >> 32)) $((($1 & 0xFFFFFFFF) / size)); }
lsn() { printf '%X/%X' $(($1 >> 32)) $(($1 & 0xFFFFFFFF)); }
# pg_waldump ends with status 1 at an incomplete record.
search() { "$waldump" -r Tablespace "$@" 2>/dev/null || [ $? = 1 ] || fail "could not run $waldump"; }

next=$(name_at $((start + size))) previous=$(name_at $((start - size))) last=
[ ! -s "$work/last" ] || read -r last <"$work/last"
rm -f "$work"/0*
{ "$@" archive-get "$next" "$work/$next.part" && mv "$work/$next.part" "$work/$next.ready"; } >/dev/null 2>&1 &
ln -s "$PWD/$path" "$work/$file"
search "$work/$file" >"$work/found"
# The record, which is shorter than 2 kB, may begin in the previous segment, even on another timeline.
if [ "${last#????????}" = "${previous#????????}" ]; then
    ln -s "$PWD/pg_wal/$last" "$work/$previous"
    search -s "$(lsn $((start - 2048)))" -e "$(lsn $((start + 8192)))" "$work/$previous" "$file" >>"$work/found"
fi
echo "$file" >"$work/last"
wait

while read -r line; do
    case $line in *'desc: CREATE '*' "/'*) record=${line#*desc: CREATE } ;; *) continue ;; esac
    quoted=${record#*\"} && location=${quoted%\"}
    [ "$(readlink "pg_tblspc/${record%% *}")" != "$location" ] || continue
    set -- "$location"/PG_*
    # Without its closing quote, the path continues on another line.
    if [ "$refused" = all ] || [ -e "$1" ] || [ "$location" = "$quoted" ]; then
        printf 'refused tablespace: %s\n' "$location" >&2
        exit
    fi
done <"$work/found"
leave 0
