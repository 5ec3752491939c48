# shellcheck shell=bash
# Runs commands as named stages and reports how long each took.
#
# The caller sets `stage_log` to an empty file. Stages are also appended to the file that OUTER_STAGE_LOG names, which is
# how the table of .ci/run includes the stages of `make test`.

# stage <name> <command>...: returns the command's status. `set -e` is off inside a function that runs as a stage.
stage() {
    local name=$1 began=$SECONDS status=0 result=ok row
    shift
    echo "==> $name"
    "$@" || status=$?
    [ "$status" -eq 0 ] || result=FAILED
    row=$(stage_row "$name" $((SECONDS - began)) "$result")
    echo "<== $row"
    echo "$row" >>"${stage_log:?}"
    [ -z "${OUTER_STAGE_LOG:-}" ] || echo "$row" >>"$OUTER_STAGE_LOG"
    return "$status"
}

# stage_row <name> <seconds> <result>
stage_row() {
    printf '%-36s %3d:%02d  %s\n' "$1" $(($2 / 60)) $(($2 % 60)) "$3"
}

# stage_table <the script's exit status>
stage_table() {
    local result=ok
    [ "$1" -eq 0 ] || result=FAILED
    printf '\n%-36s %6s\n' stage min:s
    cat "${stage_log:?}"
    stage_row "total (wall clock)" "$SECONDS" "$result"
}
