namespace Skein.Hosting.Clusters;

/// <summary>Runs Bash scripts on one host through the <c>ssh</c> on the PATH, with the user's keys, aliases and jump hosts.</summary>
/// <param name="host">The host.</param>
/// <param name="configuration">The file for <c>ssh -F</c>; null for the user's own.</param>
internal sealed class SshClient(SshHost host, string? configuration)
{
    /// <summary>Precedes a script's own output, since login scripts may print too.</summary>
    private const string Start = "skein-output-follows";

    // The script travels on standard input up to a NUL, so the login shell, whichever it is, never parses users' text. The timeout ends a
    // session whose connection falls silent before the script arrives.
    private const string Command = """exec bash -c 'read -r -d "" -t 60 script && eval "$script"'""";

    /// <summary>The limit for a script that only looks something up.</summary>
    public static readonly TimeSpan Timeout = TimeSpan.FromMinutes(2);

    private static readonly string[] Options =
    [
        "-T", "-o", "BatchMode=yes", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=10", "-o", "ServerAliveCountMax=4",
        "-o", "ClearAllForwardings=yes", "-o", "RemoteCommand=none",
    ];

    public SshHost Host => host;

    /// <summary>Starts a script. What is sent to the process afterwards is the script's standard input.</summary>
    public async Task<ClientProcess> StartAsync(string script, CancellationToken cancellationToken)
    {
        string[] file = configuration is null ? [] : ["-F", configuration];
        var process = ClientProcess.Start("ssh", [.. Options, .. file, .. host.ToArguments(), Command], "install an OpenSSH client");
        try
        {
            await process.SendAsync($"printf '\\n{Start}\\n'\n{script}\n\0", cancellationToken).ConfigureAwait(false);
            return process;
        }
        catch
        {
            process.Dispose();
            throw;
        }
    }

    /// <summary>Returns the lines that a started script prints.</summary>
    public static IAsyncEnumerable<string> Output(ClientProcess process, CancellationToken cancellationToken) =>
        process.ReadLinesAsync(cancellationToken).SkipWhile(static line => line != Start).Skip(1);

    /// <summary>Runs a script to its end, and returns its output.</summary>
    /// <param name="script">The script.</param>
    /// <param name="timeout">The limit; infinite leaves a dead connection to ssh's keep-alive messages.</param>
    /// <param name="cancellationToken">Closes the connection.</param>
    /// <exception cref="ClusterException">The host is unreachable, or the script failed.</exception>
    public async Task<List<string>> RunAsync(string script, TimeSpan timeout, CancellationToken cancellationToken)
    {
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        limit.CancelAfter(timeout);
        try
        {
            using ClientProcess process = await StartAsync(script, limit.Token).ConfigureAwait(false);
            List<string> lines = await Output(process, limit.Token).ToListAsync(limit.Token).ConfigureAwait(false);
            await CheckExitAsync(process, limit.Token).ConfigureAwait(false);
            return lines;
        }
        catch (OperationCanceledException) when (!cancellationToken.IsCancellationRequested)
        {
            throw new ClusterException($"host {host.Destination} did not answer within {timeout.TotalSeconds:0} s");
        }
    }

    /// <summary>Waits for the end of a script.</summary>
    /// <exception cref="ClusterException">The host is unreachable, or the script failed.</exception>
    public async Task CheckExitAsync(ClientProcess process, CancellationToken cancellationToken)
    {
        int code = await process.ExitAsync(cancellationToken).ConfigureAwait(false);
        if (code == 0) return;
        string cause = process.Errors is [.., var last] ? last.TrimEnd('.') : $"ssh exited with code {code}";
        // 255 is ssh's own failure, and above 128 it was killed.
        throw new ClusterException(code > 128
            ? $"cannot reach host {host.Destination}: {cause}; check that ssh logs in to it without a prompt"
            : $"host {host.Destination}: {cause}");
    }
}
