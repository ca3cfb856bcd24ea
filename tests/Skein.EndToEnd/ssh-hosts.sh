#!/bin/sh
# ssh-hosts.sh DIRECTORY COMMAND...: runs COMMAND beside two hosts, h1 and h2, each a network namespace with its own sshd and home.
# Run it in namespaces of its own, so that it changes nothing outside DIRECTORY: unshare --mount --net --pid --fork --mount-proc.
# The names h1 and h2 are only aliases in the user's ssh configuration; "closed" is an alias of a port where nothing listens.
set -e
directory=$1
shift
mount -t tmpfs tmpfs /run
mkdir /run/sshd
ip link set lo up
ip link add switch type bridge
ip address add 10.98.0.100/24 dev switch
ip link set switch up

# ssh and sshd take the home directory from /etc/passwd.
account() {
    mkdir -p "$directory/$1/.ssh"
    printf 'root:*:0:0::%s:/bin/sh\nsshd:*:100:65534::/run/sshd:/usr/sbin/nologin\n' "$directory/$1" >"$directory/$1.passwd"
}

account user
ssh-keygen -q -t ed25519 -N '' -f "$directory/user/.ssh/id_ed25519"
ssh-keygen -q -t ed25519 -N '' -f "$directory/host-key"
echo "* $(cat "$directory/host-key.pub")" >"$directory/user/.ssh/known_hosts"
cat >"$directory/user/.ssh/config" <<END
Host closed
    HostName 127.0.0.1
Host *
    Port 2222
    HostKeyAlias test
    KexAlgorithms curve25519-sha256
END
mount --bind "$directory/user.passwd" /etc/passwd
echo 'root:*:::::::' >"$directory/shadow"
mount --bind "$directory/shadow" /etc/shadow

for number in 1 2; do
    host=h$number
    account "$host"
    cp "$directory/user/.ssh/id_ed25519.pub" "$directory/$host/.ssh/authorized_keys"
    printf 'Host %s\n    HostName 10.98.0.%s\n' "$host" "$number" >>"$directory/user/.ssh/config"
    ip netns add "$host"
    ip link add "port-$host" type veth peer name cable netns "$host"
    ip link set "port-$host" master switch up
    ip -n "$host" address add "10.98.0.$number/24" dev cable
    ip -n "$host" link set cable up
    ip -n "$host" link set lo up
    cat >"$directory/$host.conf" <<END
ListenAddress 10.98.0.$number:2222
HostKey $directory/host-key
PidFile none
StrictModes no
AuthenticationMethods publickey
SetEnv "PATH=$PATH" "NUGET_PACKAGES=${HOST_PACKAGES-}" "DOTNET_ROOT=${DOTNET_ROOT-}" OMP_NUM_THREADS=1 HOST_NAME=$host
END
    # shellcheck disable=SC2016 # The inner shell expands them.
    ip netns exec "$host" sh -c 'mount --bind "$0.passwd" /etc/passwd && exec /usr/sbin/sshd -f "$0.conf" -E "$0.log"' "$directory/$host"
    tries=0
    until ssh "$host" true 2>/dev/null </dev/null; do
        tries=$((tries + 1))
        [ $tries -lt 300 ] || { echo "sshd did not start: $(tail -n 3 "$directory/$host.log")" >&2; exit 99; }
        sleep 0.1
    done
done
exec "$@"
