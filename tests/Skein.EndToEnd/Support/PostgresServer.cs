using System.Diagnostics;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>A real PostgreSQL with a password, on a port of its own, whose data are gone with it.</summary>
internal sealed class PostgresServer : IAsyncDisposable
{
    // The server refuses to run as root.
    private const string Script =
        """
        bin=$1 folder=$2 port=$3 tls=$4
        run() { if [ "$(id -u)" = 0 ]; then runuser -u postgres -- "$@"; else "$@"; fi; }
        cat >"$folder/password"
        [ "$(id -u)" != 0 ] || chown -R postgres "$folder"
        run "$bin/initdb" --username=skein --pwfile="$folder/password" --auth=scram-sha-256 --no-sync -D "$folder/data" >/dev/null
        if [ -n "$tls" ]; then
            cp "$tls/server.crt" "$tls/server.key" "$folder/data" && chmod 600 "$folder/data/server.key"
            [ "$(id -u)" != 0 ] || chown -R postgres "$folder"
            echo "ssl = on" >>"$folder/data/postgresql.conf"
        fi
        exec 2>&1
        if [ "$(id -u)" = 0 ]; then set -- runuser -u postgres -- "$bin/postgres"; else set -- "$bin/postgres"; fi
        exec "$@" -D "$folder/data" -p "$port" -c listen_addresses=127.0.0.1 -c unix_socket_directories= -c fsync=off
        """;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-postgres-").FullName;
    private readonly Process process;

    private PostgresServer(string programs, int port, string tls)
    {
        Address = $"skein@127.0.0.1:{port}";
        process = Process.Start(new ProcessStartInfo("sh", ["-euc", Script, "sh", programs, folder, $"{port}", tls])
        {
            RedirectStandardInput = true,
            RedirectStandardOutput = true,
        })!;
        // By the standard input, so that the password is in no process list.
        process.StandardInput.WriteLine(Password);
        process.StandardInput.Close();
    }

    public string Password { get; } = Guid.NewGuid().ToString("N");

    /// <summary>The user, host and port.</summary>
    public string Address { get; }

    /// <summary>Starts it.</summary>
    /// <param name="tls">A folder with server.crt and server.key; empty for no TLS.</param>
    /// <returns>Null where it is not installed.</returns>
    public static async Task<PostgresServer?> StartAsync(string tls = "")
    {
        // Debian keeps it out of the path, so that several versions can be there.
        const string Versions = "/usr/lib/postgresql";
        if (!Directory.Exists(Versions) || Directory.GetDirectories(Versions).Max() is not { } newest) return null;
        int port = LoopbackPorts.Free();
        var server = new PostgresServer(Path.Combine(newest, "bin"), port, tls);
        using var limit = new CancellationTokenSource(TimeSpan.FromSeconds(60));
        var said = new List<string>();
        while (await server.process.StandardOutput.ReadLineAsync(limit.Token) is { } line)
        {
            said.Add(line);
            if (!line.Contains("ready to accept connections", StringComparison.Ordinal)) continue;
            _ = server.process.StandardOutput.ReadToEndAsync(CancellationToken.None);
            return server;
        }

        throw new InvalidOperationException($"PostgreSQL did not start: {string.Join('\n', said)}");
    }

    public async ValueTask DisposeAsync()
    {
        process.Kill(entireProcessTree: true);
        await process.WaitForExitAsync();
        process.Dispose();
        Directory.Delete(folder, recursive: true);
    }
}
