using System.Globalization;
using System.Text;
using Skein.Collectives;
using Skein.Collectives.Connections;
using Skein.Collectives.Primitives;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Core;
using Skein.Hosting.Launching;

namespace Skein.Cli.Launch;

/// <summary>
/// Runs the <see cref="AutomaticCheck"/> of a job on several nodes once, on node 0, and passes its exit code through the job's store.
/// </summary>
/// <remarks>
/// That happens after the launchers' rendezvous and before any rank starts, so no rendezvous waits for the check. A node that joins later,
/// such as a replacement, finds the verdict in the store.
/// </remarks>
internal sealed class SharedVerdict(LaunchOptions options, AutomaticCheck check)
{
    private const string BegunKey = "launcher/check/begun", CodeKey = "launcher/check/code";
    private const string ReadersKey = "launcher/check/readers", AllReadKey = "launcher/check/all-read";

    // How long a node waits to learn that node 0 checks at all, and how long node 0 keeps its store for a refusal to arrive.
    private static readonly TimeSpan ToHear = TimeSpan.FromSeconds(15);

    // Far more than all runs of a check take. A lost node 0 ends the wait at once, since the store ends with it.
    private static readonly TimeSpan ToCheck = TimeSpan.FromHours(1);

    // A job that restarts after losing a node has a new store, but needs no new check.
    private int? knownCode;

    /// <summary>The exit code of a job that the check has refused; otherwise 0.</summary>
    public int ExitCode { get; private set; }

    /// <summary>Returns options whose launch waits for the verdict, and is cancelled by a refusal.</summary>
    public LaunchOptions Attach(LaunchOptions launch, CancellationToken cancellationToken) => launch with
    {
        Joined = job =>
        {
            ExitCode = AgreeAsync(job, cancellationToken).Block();
            if (ExitCode != ExitCodes.Done) throw new OperationCanceledException();
            launch.Joined?.Invoke(job);
        },
    };

    private async Task<int> AgreeAsync(string job, CancellationToken cancellationToken)
    {
        if (options.Nodes == 1) return await check.RunAsync(cancellationToken);
        using var interruption = new Interruption(cancellationToken: cancellationToken);
        CancellationToken token = interruption.Token;
        try
        {
            await using Store store = await ConnectAsync(job, token);
            return options.NodeRank == 0 ? await AnnounceAsync(store, token) : await ReceiveAsync(store, token);
        }
        catch (SkeinException)
        {
            // Node 0 does not check, or the store is lost, which the launcher then reports.
            return knownCode ?? ExitCodes.Done;
        }
    }

    private async Task<Store> ConnectAsync(string job, CancellationToken token)
    {
        if (options.Elastic is not null && NodeStore.Redis is { } redis) return await RedisStore.ConnectAsync(redis, job, ToHear, token);
        string host = options.RendezvousHost!;
        // Behind NAT, node 0 may not reach itself under the name that the others use.
        if (options.NodeRank == 0)
        {
            ListenAddress here = await ListenAddress.FindAsync(host, withinHost: false, "--rendezvous", token);
            host = here.Address.ToString();
        }

        return await TcpStore.ConnectAsync(host, options.RendezvousPort, options.Secret!, ToHear, token);
    }

    private async Task<int> AnnounceAsync(Store store, CancellationToken token)
    {
        await store.SetAsync(BegunKey, Array.Empty<byte>(), token);
        knownCode ??= await check.RunAsync(token);
        await store.SetAsync(CodeKey, Encoding.UTF8.GetBytes(knownCode.Value.ToString(CultureInfo.InvariantCulture)), token);
        if (knownCode != ExitCodes.Done) await store.GetAsync(AllReadKey, ToHear, token);
        return knownCode.Value;
    }

    private async Task<int> ReceiveAsync(Store store, CancellationToken token)
    {
        await store.GetAsync(BegunKey, ToHear, token);
        int code = int.Parse(await store.GetAsync(CodeKey, ToCheck, token), CultureInfo.InvariantCulture);
        if (code == ExitCodes.Done) return code;
        knownCode = code;
        Messages.Report("the check on node 0 has refused the program, so nothing was trained: see that node's output", FailureCause.Job);
        if (await store.AddAsync(ReadersKey, 1, token) == options.Nodes - 1) await store.SetAsync(AllReadKey, Array.Empty<byte>(), token);
        return code;
    }
}
