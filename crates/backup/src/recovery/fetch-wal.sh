#!/bin/sh
# The restore_command of a recovery server. A status above 125 aborts recovery; PostgreSQL takes any other
# failure for the end of the WAL.
#
# Two kinds of record take effect without a commit, so each segment is searched before PostgreSQL gets it:
# - CREATE TABLESPACE is replayed with its original path, where another server may have its files.
# - DROP DATABASE and DROP TABLESPACE remove files, but recovery to a time stops only at their commit.
# The next segment is fetched and searched while PostgreSQL replays this one.
#
# Usage: fetch-wal.sh FILE PATH used|all OUTAGE_SECONDS MAJOR PG_WALDUMP CONNECTION_ERRORS PGBACKREST [OPTION]...
set -eu
file=$1 path=$2 refused=$3 outage_limit=$4 major=$5 waldump=$6 connection_errors=$7 work=${0%/*}/wal
shift 7
# A failure of the shell itself must not pass for the end of the WAL.
status=200
trap 'exit "$status"' EXIT
read -r target <"${0%/*}/target-time"
leave() { status=$1 && exit; }
fail() { printf 'FATAL:  %s\n' "$1" >&2 && exit; }

# PostgreSQL reads ahead of the target, so a damaged segment counts as missing. So does that of an older timeline,
# which PostgreSQL would try next although a failover has discarded it.
damaged() {
    case $1 in *.history) fail "could not fetch $1: $2" ;; esac
    printf 'damaged archive file %s: %s\n' "$1" "$2" >&2
    [ "$1" != "$file" ] || : >"$work/damaged-${1#????????}"
}

# fetch NAME PGBACKREST...: returns 1 if the archive lacks the file, and waits if it is unavailable.
fetch() {
    name=$1 deadline= && shift
    until said=$("$@" archive-get "$name" "$work/$name" 2>&1 9>&-); do
        [ $? != 1 ] || return 1
        # The dump of an HTTP exchange can contain a session token.
        said=$(printf '%s\n' "$said" | sed '/\*\*\*/,$d; 3q' | tr -s ' \n' ' ')
        case $said in
        *"$name"*'[FormatError]'* | *"$name"*'[CryptoError]'*)
            printf %s "$said" | grep -Eq "$connection_errors" || { damaged "$name" "$said" && return 1; }
            ;;
        esac
        [ "$(date +%s)" -lt "${deadline:=$(($(date +%s) + outage_limit))}" ] || fail "could not fetch $name: $said"
        printf 'waiting for the repository: %s\n' "$said" >&2
        sleep 2
    done
}

name_at() { printf '%s%08X%08X' "${file%????????????????}" $(($1 >> 32)) $((($1 & 0xFFFFFFFF) / size)); }
lsn() { printf '%X/%X' $(($1 >> 32)) $(($1 & 0xFFFFFFFF)); }
# pg_waldump ends with status 1 at an incomplete record.
dump() { "$waldump" "$@" 2>/dev/null || [ $? = 1 ] || fail "could not run $waldump"; }

# search NAME START: writes the records of interest to NAME.found. One may begin in the previous segment.
search() {
    found=$work/$1.found before=$work/$(name_at $(($2 - size)))
    if [ -e "$before" ]; then
        filter -s "$(lsn $(($2 - 2048)))" -e "$(lsn $(($2 + 8192)))" "$before" "$1"
    fi >"$found"
    filter "$work/$1" >>"$found"
    : >"$work/$1.ready"
}

filter() {
    if [ "$major" -ge 15 ]; then
        dump -r Tablespace -r Database "$@"
    else
        dump -r Tablespace "$@"
        [ "$target" = none ] || dump -r Database "$@"
    fi
}

# first_commit AFTER_TIME [OPTION]...: the first commit or abort after that time, in the segments first to last.
first_commit() {
    after=$1 && shift
    { "$waldump" -r Transaction "$@" "$work/$first" "$last" 2>/dev/null || :; } |
        sed -nE 's/.*lsn: ([^,]*),.*desc: (COMMIT|ABORT)[_A-Z]* ([0-9]+: )?([-0-9]+ [0-9:.]+) UTC.*/\1 \4/p' |
        awk -v after="$after" '$2 " " $3 > after { print; exit }'
}

# precedes_stop LSN PGBACKREST...: whether recovery stops at the first commit after that record.
precedes_stop() {
    from=$1 at=$start first=$file last=$file && shift
    [ $(((0x${from%/*} << 32) + 0x${from#*/})) -ge "$start" ] || first=$previous
    until commit=$(first_commit '' -s "$from") && [ -n "$commit" ]; do
        at=$((at + size)) && last=$(name_at "$at")
        if [ "$at" -gt $((start + 64 * size)) ] || ! fetch "$last" "$@"; then return 1; fi
    done
    [ "$commit" = "$(first_commit "$target")" ] || return 1
    # An earlier commit may begin in the previous segment.
    [ ! -e "$work/$previous" ] || first=$previous
    [ "$commit" = "$(first_commit "$target")" ]
}

deliver() { ln -f "$work/$file" "$path" 2>/dev/null || cp "$work/$file" "$path"; }

# At the end of recovery, PostgreSQL asks again for its last segment and for the timeline history.
if [ -e "$work/$file.delivered" ]; then deliver && leave 0; fi
case $file in *.history)
    [ ! -e "${0%/*}/local-histories" ] || leave 1
    fetch "$file" "$@" || leave 1
    deliver
    : >"$work/$file.delivered"
    leave 0
    ;;
esac

exec 9>"$work/lock"
flock 9
[ ! -e "$work/damaged-${file#????????}" ] || leave 1
if [ ! -e "$work/$file.ready" ]; then
    # PostgreSQL may have a link to an earlier copy.
    [ ! -e "$work/$file" ] || rm "$work/$file"
    fetch "$file" "$@" || leave 1
fi

size=$(wc -c <"$work/$file") number=${file#????????}
[ "$size" -ge 1048576 ] || { damaged "$file" 'it has wrong size' && leave 1; }
start=$(((0x${number%????????} << 32) + 0x${number#????????} * size))
previous=$(name_at $((start - size)))
if [ ! -e "$work/$file.ready" ]; then
    for other in "$work"/????????"${previous#????????}"; do
        # The previous segment may be of another timeline.
        [ ! -e "$other" ] || [ -e "$work/$previous" ] || mv "$other" "$work/$previous"
    done
    search "$file" "$start"
fi

while read -r line; do
    case $line in
    'rmgr: Tablespace'*'desc: CREATE '*' "/'*)
        record=${line#*desc: CREATE } && quoted=${record#*\"} && location=${quoted%\"}
        [ "$(readlink "pg_tblspc/${record%% *}")" != "$location" ] || continue
        for used in "$location"/PG_*; do
            # Without its closing quote, the path continues on another line.
            if [ "$refused" = all ] || [ -e "$used" ] || [ "$location" = "$quoted" ]; then
                printf 'refused tablespace: %s\n' "$location" >&2 && exit
            fi
        done
        ;;
    *'desc: DROP '*)
        record=${line#*lsn: }
        if [ "$target" != none ] && precedes_stop "${record%%,*}" "$@" </dev/null; then
            printf 'stop before: %s\n' "$line" >&2 && exit
        fi
        ;;
    esac
done <"$work/$file.found"
deliver
: >"$work/$file.delivered"

# This keeps the lock until it ends. After a failure, the next call fetches the segment itself.
(
    (
        set --
        for old in "$work"/0*; do
            case ${old##*/} in "$file" | "$file.delivered" | *.history*) ;; *) set -- "$@" "$old" ;; esac
        done
        exec rm -f "$@"
    )
    next=$(name_at $((start + size))) outage_limit=0
    fetch "$next" "$@" && search "$next" $((start + size))
) >/dev/null 2>&1 &
leave 0
