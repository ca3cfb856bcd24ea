using System.Text.RegularExpressions;
using Skein.Core;

namespace Skein.Hosting.Clusters.Ssh;

/// <summary>Runs Bash scripts on one host through the <c>ssh</c> on the PATH, with the user's keys, aliases and jump hosts.</summary>
/// <param name="host">The host.</param>
/// <param name="configuration">The file for <c>ssh -F</c>; null for the user's own.</param>
internal sealed partial class SshClient(SshHost host, string? configuration)
{
    /// <summary>Precedes a script's own output, since login scripts may print too.</summary>
    private const string Start = "skein-output-follows";

    private const int MaxLogins = 6;

    // The script travels on standard input up to a NUL, so the login shell, whichever it is, never parses users' text. The timeout ends a
    // session whose connection falls silent before the script arrives.
    private const string Command = """exec bash -c 'read -r -d "" -t 60 script && eval "$script"'""";

    /// <summary>The limit for a script that only looks something up.</summary>
    public static readonly TimeSpan Timeout = TimeSpan.FromMinutes(2);

    // By default sshd drops connections while ten others are logging in, and all hosts may be behind one jump host.
    private static readonly SemaphoreSlim Logins = new(8);

    private static readonly Retry Backoff = new(TimeSpan.FromSeconds(0.5), TimeSpan.FromSeconds(8));

    private static readonly string[] Options =
    [
        "-T", "-o", "BatchMode=yes", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=10", "-o", "ServerAliveCountMax=4",
        "-o", "ClearAllForwardings=yes", "-o", "RemoteCommand=none",
    ];

    public SshHost Host => host;

    /// <summary>
    /// Logs in and starts a script, which then has the process's standard input and output. A login that the server drops is repeated.
    /// </summary>
    /// <exception cref="ClusterException">The host is unreachable.</exception>
    public async Task<ClientProcess> StartAsync(string script, CancellationToken cancellationToken)
    {
        bool wasDropped = false;
        return await Backoff.RunAsync(LogInAsync, (_, attempts) => wasDropped && attempts < MaxLogins, cancellationToken)
            .ConfigureAwait(false);

        async Task<ClientProcess> LogInAsync()
        {
            wasDropped = false;
            await Logins.WaitAsync(cancellationToken).ConfigureAwait(false);
            using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
            limit.CancelAfter(Timeout);
            ClientProcess? process = null;
            try
            {
                string[] file = configuration is null ? [] : ["-F", configuration];
                process = ClientProcess.Start("ssh", [.. Options, .. file, .. host.ToArguments(), Command], "install an OpenSSH client");
                await process.SendAsync($"printf '\\n{Start}\\n'\n{script}\n\0", limit.Token).ConfigureAwait(false);
                if (await process.ReadLinesAsync(limit.Token).ContainsAsync(Start, null, limit.Token).ConfigureAwait(false)) return process;
                await CheckExitAsync(process, limit.Token).ConfigureAwait(false);
                throw new ClusterException($"host {host.Destination} did not run bash: does its sshd force another command?");
            }
            catch (Exception error)
            {
                wasDropped = error is ClusterException && process?.Errors.Any(DroppedLogin().IsMatch) is true;
                process?.Dispose();
                if (error is OperationCanceledException && !cancellationToken.IsCancellationRequested) throw Silent(Timeout);
                throw;
            }
            finally
            {
                Logins.Release();
            }
        }
    }

    /// <summary>Runs a script to its end, and returns its output.</summary>
    /// <param name="script">The script.</param>
    /// <param name="timeout">The limit; infinite leaves a dead connection to ssh's keep-alive messages.</param>
    /// <param name="cancellationToken">Closes the connection.</param>
    /// <exception cref="ClusterException">The host is unreachable, or the script failed.</exception>
    public async Task<List<string>> RunAsync(string script, TimeSpan timeout, CancellationToken cancellationToken)
    {
        using ClientProcess process = await StartAsync(script, cancellationToken).ConfigureAwait(false);
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        limit.CancelAfter(timeout);
        try
        {
            List<string> lines = await process.ReadLinesAsync(limit.Token).ToListAsync(limit.Token).ConfigureAwait(false);
            await CheckExitAsync(process, limit.Token).ConfigureAwait(false);
            return lines;
        }
        catch (OperationCanceledException) when (!cancellationToken.IsCancellationRequested)
        {
            throw Silent(timeout);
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
            : $"host {host.Destination}: {cause}")
        {
            IsTemporary = code > 128 && !process.Errors.Any(RefusedLogin().IsMatch),
        };
    }

    // All of these precede authentication, so the script has not begun.
    [GeneratedRegex("_exchange_identification|^Connection (closed|reset) by |Temporary failure in name resolution")]
    private static partial Regex DroppedLogin();

    [GeneratedRegex("Permission denied|Host key verification failed|Name or service not known")]
    private static partial Regex RefusedLogin();

    private ClusterException Silent(TimeSpan timeout) =>
        new($"host {host.Destination} did not answer within {timeout.TotalSeconds:0} s") { IsTemporary = true };
}
