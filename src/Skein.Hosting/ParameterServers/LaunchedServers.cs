using Skein.Collectives.Connections;
using Skein.Hosting.Launching;
using Skein.ParameterServer.Control;

namespace Skein.Hosting.ParameterServers;

/// <summary>This node's part in the parameter servers of a launched job: on node 0 the coordinator, on each some of the servers.</summary>
internal sealed class LaunchedServers : IAsyncDisposable
{
    /// <summary>The variable with the job's settings, which a rank needs before it joins, to know how it reads its data.</summary>
    public const string SettingsVariable = "SKEIN_SERVER_SETTINGS";

    private static readonly TimeSpan ToReport = TimeSpan.FromSeconds(5);

    // Ranks that have joined hear of the job's failure, and end by themselves.
    private static readonly TimeSpan ToHear = TimeSpan.FromSeconds(10);

    private readonly ServerLaunch launch;
    private readonly IPAddress listen;
    private readonly JobRoster roster;
    private readonly CoordinatorHost? coordinator;
    private readonly Dictionary<string, int> servers;
    private readonly List<Task> ranks = [];

    private LaunchedServers(
        ServerLaunch launch, LaunchOptions options, IPAddress listen, Dictionary<string, string> variables, JobRoster roster,
        CoordinatorHost? coordinator)
    {
        this.launch = launch;
        this.listen = listen;
        Variables = variables;
        this.roster = roster;
        this.coordinator = coordinator;
        servers = launch.ListNumbers(options).ToDictionary(static server => $"server-{server}");
        Failure = FailAsync();
    }

    /// <summary>Completes on node 0 when the job has failed, and its ranks have not ended for a while; on the others never.</summary>
    public Task<LaunchOutcome> Failure { get; }

    /// <summary>The servers of this node, to be started.</summary>
    public IEnumerable<CompanionProcess> Processes => servers.Select(server => new CompanionProcess(
        server.Key, [.. launch.Arguments(server.Value), "--number", $"{server.Value}", "--listen", $"{listen}"])
    {
        Program = launch.Program,
    });

    /// <summary>The variables that the members of the job have in their environment in addition.</summary>
    public IReadOnlyDictionary<string, string> Variables { get; }

    /// <summary>Starts the coordinator on node 0, and learns on the others where it is.</summary>
    /// <exception cref="LaunchException">
    /// This node cannot listen at the address by which others reach it, or node 0 did not come that far.
    /// </exception>
    public static async Task<LaunchedServers> StartAsync(
        ServerLaunch launch, LaunchOptions options, NodeRendezvous nodes, JobSecret secret, CancellationToken cancellationToken)
    {
        CoordinatorHost? coordinator = null;
        try
        {
            IPAddress address = options.Nodes == 1
                ? IPAddress.Loopback
                : (await ListenAddress.FindAsync(
                    options.RendezvousHost!, withinHost: false, "--rendezvous", cancellationToken).ConfigureAwait(false)).Address;
            IPAddress listen = options.Node.ChooseInterface(address);
            var roster = new JobRoster(nodes.Store, nodes.JobId);
            string? advertised = null;
            if (options.NodeRank == 0)
            {
                coordinator = await StartCoordinatorAsync(launch, options, roster, listen, secret, cancellationToken).ConfigureAwait(false);
                advertised = AuthenticatedConnection.Name(options.Node.Advertise(address), coordinator.Endpoint.Port);
                // The callback cannot take an advertised name.
                launch.Started(IPEndPoint.TryParse(advertised, out IPEndPoint? known) ? known : new(address, coordinator.Endpoint.Port));
            }

            string told = await nodes.ShareAsync("coordinator", advertised, cancellationToken).ConfigureAwait(false);
            string? ownSettings = options.NodeRank == 0 ? launch.Settings.ToJson() : null;
            string settings = await nodes.ShareAsync("server-settings", ownSettings, cancellationToken).ConfigureAwait(false);
            Dictionary<string, string> variables = new() { [CoordinatorClient.AddressVariable] = told, [SettingsVariable] = settings };
            return new LaunchedServers(launch, options, listen, variables, roster, coordinator);
        }
        catch (Exception error)
        {
            if (coordinator is not null) await coordinator.DisposeAsync().ConfigureAwait(false);
            if (error is not SkeinException) throw;
            throw new LaunchException($"node {options.NodeRank} could not start its part of the parameter servers: {error.Message}", error);
        }
    }

    /// <summary>Reports when the process ends: the others need not wait for one that never joined.</summary>
    public void Watch(WorkerProcess process)
    {
        if (process.Rank is { } rank)
        {
            (int worker, int member) = Math.DivRem(rank, launch.RanksPerWorker);
            if (member == 0) ranks.Add(ReportAsync(process, worker, roster.ReportWorkerGoneAsync));
        }
        else if (servers.TryGetValue(process.Name, out int server))
        {
            _ = ReportAsync(process, server, roster.ReportServerGoneAsync);
        }
    }

    /// <summary>Waits on node 0, after the ranks of this node have ended, until the job has too.</summary>
    /// <returns>Why it failed; null when it has not, or on another node.</returns>
    public async Task<string?> FinishAsync()
    {
        await Task.WhenAll(ranks).ConfigureAwait(false);
        return coordinator is null ? null : await coordinator.Finished.ConfigureAwait(false);
    }

    /// <summary>Stops the coordinator.</summary>
    public ValueTask DisposeAsync() => coordinator?.DisposeAsync() ?? ValueTask.CompletedTask;

    private static Task<CoordinatorHost> StartCoordinatorAsync(
        ServerLaunch launch, LaunchOptions options, JobRoster roster, IPAddress address, JobSecret secret,
        CancellationToken cancellationToken) =>
        CoordinatorHost.StartWithinAsync(
            options.Ports,
            new CoordinatorOptions
            {
                Servers = launch.Settings.Servers,
                Replicas = launch.Replicas,
                Workers = launch.Settings.Workers,
                Elastic = launch.Settings.Elastic,
                Settings = launch.Settings.ToJson(),
                Timeout = TimeSpan.FromSeconds(launch.Settings.TimeoutSeconds),
                Roster = roster,
                Logger = options.Logger,
            },
            secret, new IPEndPoint(address, 0), cancellationToken);

    private async Task<LaunchOutcome> FailAsync()
    {
        if (coordinator is not null && await coordinator.Finished.ConfigureAwait(false) is { } failure)
        {
            await Task.Delay(ToHear).ConfigureAwait(false);
            return new LaunchOutcome(1, null, failure);
        }

        return await new TaskCompletionSource<LaunchOutcome>().Task.ConfigureAwait(false);
    }

    private static async Task ReportAsync(WorkerProcess process, int number, Func<int, string, CancellationToken, Task> report)
    {
        await process.Exited.ConfigureAwait(false);
        string how = process.Ending;
        using var limit = new CancellationTokenSource(ToReport);
        try
        {
            await report(number, $"(process {process.Id} on {Environment.MachineName}) {how}", limit.Token).ConfigureAwait(false);
        }
        catch (Exception error) when (error is SkeinException or OperationCanceledException or ObjectDisposedException)
        {
            // The job's store is gone, and with it the coordinator, so that nobody waits there for anybody.
        }
    }
}
