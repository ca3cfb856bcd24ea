#!/bin/bash
# Runs programs of this checkout's last Release build as Windows x64 programs under Wine. The assemblies are portable, so nothing is
# compiled: the tool is packed as for a release and installed by the Windows SDK, and test projects are copied beside Windows libraries.
#   wine.sh prepare [PROJECT...]    creates the prefix if necessary, installs the tool, and lays out the projects' programs
#   wine.sh run PROGRAM ARGUMENT... runs skein or one of the projects, as in: wine.sh run skein doctor
#   wine.sh test [PROJECT...] [XUNIT OPTION...]
#                                   runs the quick tests that Windows would run; logs go to artifacts/test-results/wine
#   wine.sh stop                    ends the prefix's processes
# A second prefix, artifacts/wine/user, belongs to a Windows user who has only the SDK, and builds everything with it.
#   wine.sh user clone              creates that prefix anew, with a clone of the last commit in C:\skein; needs root
#   wine.sh user run COMMAND...     runs a command of cmd.exe in the current folder, as in: wine.sh user run '.\skein' doctor
#   wine.sh user stop               ends that prefix's processes
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
work=$root/artifacts/wine
sdk=$root/artifacts/windows-sdk/dotnet
user_prefix=$work/user
export WINEPREFIX=$work/prefix WINEARCH=win64 WINEDEBUG=${WINEDEBUG:--all} LC_ALL=C.UTF-8
export WINEDLLOVERRIDES="mshtml=;winemenubuilder.exe=${WINEDLLOVERRIDES:+;$WINEDLLOVERRIDES}"
export DOTNET_CLI_TELEMETRY_OPTOUT=1 DOTNET_NOLOGO=1 DOTNET_GENERATE_ASPNET_CERTIFICATE=false

# Debian's Wine has no preloader, so a randomly placed heap can occupy an address that Windows fixes, and the program then dies silently.
if (((0x$(</proc/self/personality) & 0x40000) == 0)) && setarch -R true 2>/dev/null; then exec setarch -R "$0" "$@"; fi

create_prefix() {
    rm -rf "$WINEPREFIX"
    # Without mscoree, Wine does not offer to download Mono. .NET needs it afterwards, to load assemblies.
    WINEDLLOVERRIDES="$WINEDLLOVERRIDES;mscoree=" wineboot --init
    wine winecfg -v win10
    # Wine 8 lacks a random number function that the tokenizers' library imports.
    printf 'LIBRARY bcryptprimitives.dll\nEXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$work/random.def"
    ld -m i386pep --shared -e 0 -o "$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll" "$work/random.def"
    # The share that Windows has for each drive, so that tests can use UNC paths.
    mkdir -p "$WINEPREFIX/dosdevices/unc/localhost"
    ln -s "$WINEPREFIX/drive_c" "$WINEPREFIX/dosdevices/unc/localhost/c\$"
    stop_server
    touch "$WINEPREFIX/complete"
}

stop_server() {
    wineserver -k || true
    wineserver -w
}

exec_windows() {
    # Wine 8 lacks a function that OpenMP calls to place its threads, and .NET 11's protection of generated code fails under it.
    export KMP_AFFINITY=disabled DOTNET_EnableWriteXorExecute=0 DOTNET_ROOT_X64="Z:${sdk//\//\\}"
    # On a busy machine, Wine 8 sometimes breaks a thread that .NET suspends. With these settings, short programs are not suspended.
    export DOTNET_GCgen0size=20000000 DOTNET_GCgen0MaxBudget=20000000 DOTNET_GCLOHThreshold=1000000 DOTNET_gcConcurrent=0 \
        DOTNET_TC_DeleteCallCountingStubsAfter=0
    # The user writes to a package folder of their own, because an installation replaces Skein's packages there.
    local packages="Z:${work//\//\\}\\packages"
    if [ "$WINEPREFIX" = "$user_prefix" ]; then
        unset NUGET_PACKAGES
        export NUGET_FALLBACK_PACKAGES=$packages
    else
        export NUGET_PACKAGES=$packages
    fi
    WINEPATH="$DOTNET_ROOT_X64${WINEPATH:+;$WINEPATH}" exec wine "$@"
}

install_tool() (
    cd "$work"
    # The Windows SDK may be older than the checkout's.
    echo '{}' >global.json
    exec_windows "$sdk/dotnet.exe" tool install Skein.Cli --framework net11.0 --prerelease --source feed --tool-path skein
)

copy_project() {
    local built=$root/artifacts/bin/$1/release folder=$work/$1
    rm -rf "$folder"
    mkdir -p "$folder/runtimes/win-x64/native"
    # A copy, because other tests may build meanwhile.
    tar -c -C "$built" --exclude='*.so' . | tar -x -C "$folder"
    # The runtime takes the folders of native libraries from this file.
    sed -i 's/linux-x64/win-x64/g' "$folder"/*.deps.json
    # Wine 8 keeps a stale handler when .NET catches an exception that has crossed native frames, and the thread dies at its next one.
    # Reflection has such frames unless it emits code, so a test that fails or skips would hang the suite.
    sed -i 's/"configProperties": {/& "Switch.System.Reflection.ForceEmitInvoke": true,/' "$folder/$1.runtimeconfig.json"
    while read -r package; do
        # The command's project takes Skia's library for its own system only.
        for library in "$cache/${package/#skiasharp\//skiasharp.nativeassets.win32/}"/runtimes/win-x64/native/*.dll; do
            [ ! -f "$library" ] || ln -sf "$library" "$folder/runtimes/win-x64/native"
        done
    done < <(sed -n 's/^ *"path": "\(.*\)",$/\1/p' "$built/$1.deps.json")
    # An executable is the stub, with its assembly's name in the place of the SHA-256 of "foobar".
    for configuration in "$built"/*.runtimeconfig.json; do
        name=$(basename "$configuration" .runtimeconfig.json)
        NAME=$name.dll perl -0777 -pe 's/c3ab8ff13720e8ad9047dd39466b3c8974e592c2fa383d4a3960714caef0c4f2/pack("a64", $ENV{NAME})/e' \
            "$sdk"/sdk/*/AppHostTemplate/apphost.exe >"$folder/$name.exe"
    done
}

# Creates the prefix if necessary, copies the projects, and starts Wine's server.
lay_out() {
    mkdir -p "$work"
    # Wine's background processes would keep the caller's pipes open.
    if [ ! -f "$WINEPREFIX/complete" ]; then create_prefix </dev/null >"$work/prefix.log" 2>&1 & fi
    cache=$(dotnet nuget locals global-packages --list | sed -n 's/^global-packages: //p')
    ln -sfn "$cache" "$work/packages"
    for project; do copy_project "$project"; done
    wait
    [ -f "$WINEPREFIX/complete" ] || { cat "$work/prefix.log" >&2 && exit 1; }
    # Started here, the server stays for ten minutes after the last program instead of three seconds.
    { wineserver -p600 || true; wine cmd /c exit; } </dev/null >/dev/null 2>&1
}

# LibTorch looks up the frames of every error in DbgHelp, which is not thread-safe, and the tests' ranks are threads that fail together.
# This stand-in finds no symbols. Wine itself needs the other functions to load assemblies.
replace_dbghelp() {
    {
        printf 'LIBRARY dbghelp.dll\nEXPORTS\n'
        printf 'Sym%s = kernel32.IsDebuggerPresent\n' Initialize Cleanup GetOptions SetOptions FromAddr GetLineFromAddr64
        for name in ImageNtHeader ImageRvaToVa ImageDirectoryEntryToData; do echo "$name = ntdll.Rtl$name"; done
    } >"$work/dbghelp.def"
    ld -m i386pep --shared -e 0 -o "$WINEPREFIX/drive_c/windows/system32/dbghelp.dll" "$work/dbghelp.def"
    WINEDLLOVERRIDES+=';dbghelp=n'
}

# Wine 8's C++ runtime skips destructors when LibTorch throws, which leaves autograd disabled on that thread. Microsoft's runs them.
replace_cpp_runtime() {
    cp "$root"/artifacts/windows-cpp/vcruntime140{,_1}.dll "$WINEPREFIX/drive_c/windows/system32"
    WINEDLLOVERRIDES+=';vcruntime140,vcruntime140_1=n'
}

# Runs one project's quick tests with empty caches, and prints its counts.
run_suite() (
    local project=$1 results=artifacts/test-results/wine quick=(--filter-not-trait Tier=Full) unsupported home code=0
    [ "$project" != Skein.EndToEnd ] || quick=(--filter-trait Tier=Quick)
    cd "$root"
    mkdir -p "$results"
    mapfile -t unsupported < <(awk '/^[^#]/ { print $1 }' tests/wine/unsupported.txt)
    home=$(mktemp -d)
    export XDG_CACHE_HOME="Z:${home//\//\\}\\cache" XDG_STATE_HOME="Z:${home//\//\\}\\state"
    export OMP_NUM_THREADS=1 DOTNET_TieredPGO=0 TESTINGPLATFORM_TELEMETRY_OPTOUT=1 AWS_EC2_METADATA_DISABLED=true ORT_DISABLE_TELEMETRY=1
    # Exit code 8 means that the filters left this project no test.
    timeout --foreground 30m tests/wine/wine.sh run "$project" --no-ansi --progress off --ignore-exit-code 8 "${quick[@]}" \
        --filter-not-trait Platform=Linux Platform=Unix Needs=Gpu --filter-not-method "${unsupported[@]}" \
        --results-directory "$results" --report-xunit-xml --report-xunit-xml-filename "$project.xml" "${@:2}" \
        </dev/null >"$results/$project.log" 2>&1 || code=$?
    rm -rf "$home"
    # After a crash, Wine may exit with 0.
    grep -aq '^  total:' "$results/$project.log" || code=1
    echo "$project: exit code $code$(grep -aE '^  (succeeded|failed|skipped):' "$results/$project.log" | tr -d '\r\n')"
    return "$code"
)

# Git is a Linux program, so it needs a file system that ignores case. The files are then copied to the prefix, where Wine ignores case.
clone_as_on_windows() (
    local disk
    disk=$(mktemp -d)
    trap '! mountpoint -q "$disk/files" || umount "$disk/files"; rm -rf --one-file-system "$disk"' EXIT
    mkdir "$disk/files"
    truncate -s 2G "$disk/image"
    mkntfs --fast --force --quiet "$disk/image" 2>"$disk/log" || { cat "$disk/log" >&2 && exit 1; }
    lowntfs-3g -o ignore_case,windows_names "$disk/image" "$disk/files"
    # The defaults of Git for Windows.
    git clone --quiet --depth 1 -c core.autocrlf=true -c core.symlinks=false "file://$root" "$disk/files/skein"
    umount "$disk/files"
    # With ignore_case, the driver lists every name in lower case, which Windows does not.
    ntfs-3g -o ro "$disk/image" "$disk/files"
    cp -r "$disk/files/skein" "$WINEPREFIX/drive_c"
)

as_user() {
    local account
    account=$(id -un)
    WINEPREFIX=$user_prefix
    case ${1-} in
        clone)
            stop_server 2>/dev/null || true
            rm -rf "$WINEPREFIX"
            lay_out
            clone_as_on_windows
            # Every package comes from the Linux SDK's folder; see Runtime.proj.
            mkdir -p "$WINEPREFIX/drive_c/users/$account/AppData/Roaming/NuGet"
            printf '<configuration>\n  <packageSources />\n</configuration>\n' \
                >"$WINEPREFIX/drive_c/users/$account/AppData/Roaming/NuGet/NuGet.Config"
            ;;
        run)
            # One MSBuild process, which ends with its command.
            export MSBUILDDISABLENODEREUSE=1 DOTNET_PROCESSOR_COUNT=${DOTNET_PROCESSOR_COUNT:-1}
            # The compiler's server outlives the command, and Wine lets it inherit stderr, which would keep the caller's pipe open.
            WINEPATH="C:\\users\\$account\\.dotnet\\tools" exec_windows cmd /c "${@:2}" '2>&1' 2>/dev/null
            ;;
        stop) stop_server ;;
        *) show_usage ;;
    esac
}

show_usage() {
    sed -n '2,12s/^# //p' "$0" >&2
    exit 2
}

case ${1-} in
    prepare)
        lay_out "${@:2}" &
        rm -rf "$work/feed" "$work/skein"
        "$root/eng/quick-dotnet" pack "$root/src/Skein.Cli" --no-build -m:1 -p:PacksEverySystem=true -o "$work/feed" >&2
        wait $!
        install_tool </dev/null >&2
        ;;
    run)
        exec_windows "$work/$2/$2.exe" "${@:3}"
        ;;
    test)
        shift
        projects=()
        while [[ $# -gt 0 && $1 != -* ]]; do
            projects+=("$1")
            shift
        done
        # Skein.EndToEnd runs only by name, because its processes start so slowly under Wine that they time out on a busy machine.
        [ ${#projects[@]} -gt 0 ] || mapfile -t projects < <(basename -a "$root"/tests/*.Tests)
        # A build replaces the assemblies that ./test has taken precompiled for Linux.
        "$root/eng/quick-dotnet" build "$root"
        lay_out "${projects[@]}"
        replace_dbghelp
        replace_cpp_runtime
        status=0
        for project in "${projects[@]}"; do run_suite "$project" "$@" || status=1; done
        "$0" stop
        exit "$status"
        ;;
    stop) stop_server ;;
    user) as_user "${@:2}" ;;
    *) show_usage ;;
esac
