# shellcheck shell=bash
# The start of each shell that plays a machine: stand-ins for the two programs that need root or a network.
# MACHINE is the directory that plays this machine's `/`. Those of the others lie beside it, named by their addresses.

# The shell ends when the runner closes its input, even by being killed. It takes all its processes with it.
trap 'kill -KILL 0' EXIT

# scp OPTIONS FILES root@ADDRESS:DIRECTORY
scp() {
  local target=${*: -1}
  local address=${target%%:*}
  cp "${@:1:$#-1}" "$MACHINE/../${address#root@}${target#*:"$MACHINE"}"
}

declare -A service_pids

# Runs the command of a unit file. The other settings, such as the user, have no effect.
start_unit() {
  local command
  read -ra command < <(sed -n 's/^ExecStart=//p' "$MACHINE/etc/systemd/system/$1") || return
  env -i "${command[@]}" >>"$MACHINE/$1.log" 2>&1 &
  service_pids[$1]=$!
}

# systemctl daemon-reload | enable --now UNITS | start UNITS | stop UNITS
systemctl() {
  local verb=$1 unit
  shift
  [[ $verb == enable && $1 == --now ]] && verb=start && shift
  for unit; do
    [[ $unit == *.* ]] || unit+=.service
    case $verb in
      start) start_unit "$unit" ;;
      stop) kill "${service_pids[$unit]}" && wait "${service_pids[$unit]}" ;;
      *) false ;;
    esac || return
  done
}
