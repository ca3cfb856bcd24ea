using System.CommandLine;
using System.Net;
using Skein.Cli.Checkpoints;
using Skein.Cli.Train;
using Skein.Federated;
using Skein.Federated.Privacy;
using Skein.Federated.Server;
using Skein.Workloads;

namespace Skein.Cli.Federated;

/// <summary>The options of <c>skein federated server</c>: checked, with the workload's defaults filled in.</summary>
internal sealed record ServerOptions
{
    private static readonly Option<int> MinimumClients = NewOption.WithDefault(
        "--min-clients", "M", "Minimum number of updates per round; no round starts until this many clients are connected", 2);
    private static readonly Option<int?> Clients = NewOption.Number<int?>(
        "--clients", "N", "Number of clients to wait for before the first round [default: as many as a round needs]");
    private static readonly Option<double> RoundTime = NewOption.WithDefault(
        "--round-time", "SECONDS", "How long a round waits for updates; the timer restarts whenever part of an update arrives", 600.0);
    public static readonly Option<string> State = NewOption.WithDefault(
        "--state", "DIR",
        "Directory for the coordinator's persistent state; restart with the same one to resume. The server also accepts redis://, "
        + "rediss://, postgres:// and postgresql:// URLs",
        "federation");
    private static readonly Option<string?> Updates = NewOption.Text(
        "--updates", "DIR", "Storage for models and updates: a directory or s3://BUCKET/PREFIX [default: in the state directory]");
    private static readonly Option<string> Listen = NewOption.WithDefault(
        "--listen", "ADDRESS:PORT", "Address that devices connect to; port 0 picks a free port",
        $"127.0.0.1:{FederatedServerOptions.DefaultPort}");
    private static readonly Option<int> SiloPort = NewOption.WithDefault(
        "--silo-port", "PORT", "Port for traffic between servers that share a database; 0 picks a free port", 0);
    private static readonly Option<string?> SiloAddress = NewOption.Text(
        "--silo-address", "IP", "Address that other servers connect to [default: that of --listen; for 0.0.0.0, this host's address]");

    public static IReadOnlyList<Option> All { get; } =
    [
        ClientData.WorkloadName, TrainSyntax.Model, SimulateOptions.StrategyName, SimulateOptions.RoundCount, MinimumClients, Clients,
        SimulateOptions.FractionOfClients, RoundTime, SimulateOptions.LocalEpochs, SimulateOptions.BatchSize, SimulateOptions.LearningRate,
        ClientConduct.Asked, ClientConduct.Up, ClientConduct.Down, .. Protection.Options, Protection.ChangeBudget, State, Updates,
        CheckpointPlace.Endpoint, Listen, SiloPort, SiloAddress, SimulateOptions.WeightCap, .. TelemetrySyntax.All,
    ];

    public required Workload Workload { get; init; }
    public required string Model { get; init; }

    /// <summary>The algorithm as it was written.</summary>
    public required string Strategy { get; init; }

    /// <summary>The rest; test data come later.</summary>
    public required FederatedServerOptions Server { get; init; }
    public required IReadOnlyList<string> Warnings { get; init; }
    public required TelemetrySettings Telemetry { get; init; }
    public required string? RunDirectory { get; init; }
    public required bool Json { get; init; }

    /// <exception cref="UsageException">Something is unknown or does not fit; lists the choices or shows the arithmetic.</exception>
    public static ServerOptions Read(ParseResult parsed)
    {
        (Workload workload, string model) = TrainSyntax.ReadModel(
            parsed.GetRequiredValue(ClientData.WorkloadName), parsed.GetValue(TrainSyntax.Model));
        string strategy = parsed.GetRequiredValue(SimulateOptions.StrategyName);
        int minimum = Usage.AtLeast(parsed, MinimumClients, 1);
        int clients = (int)Usage.AtLeast(Clients.Name, parsed.GetValue(Clients) ?? minimum, minimum);
        FederatedStrategy algorithm = AlgorithmChoice.Create(strategy, clients);
        if (algorithm.NeedsSimulation is { } reason)
        {
            throw new UsageException($"--strategy {strategy} works only in skein federated simulate: {reason}");
        }

        int needed = algorithm.MinimumUpdates;
        if (minimum < needed)
        {
            throw new UsageException(
                $"--strategy {strategy} needs {needed} updates per round, but --min-clients is {minimum}: use at least {needed}");
        }

        var protection = Protection.Read(parsed);
        protection.Check(strategy, algorithm);
        int rounds = Usage.AtLeast(parsed, SimulateOptions.RoundCount, 1);
        double fraction = Usage.Within(SimulateOptions.FractionOfClients.Name, parsed.GetValue(SimulateOptions.FractionOfClients), 0, 1);
        LocalTraining local = SimulateOptions.ReadLocal(parsed, workload, model);
        DifferentialPrivacy? privacy = CreatePrivacy();
        var options = new ServerOptions
        {
            Workload = workload,
            Model = model,
            Strategy = strategy,
            Server = new FederatedServerOptions
            {
                Rounds = rounds,
                MinimumClients = minimum,
                Clients = clients,
                CreateStrategy = () => AlgorithmChoice.Create(strategy, clients),
                Local = local,
                Fraction = fraction,
                MaxClientWeight = SimulateOptions.ReadWeightCap(parsed),
                OverSelection = ClientConduct.ReadOverSelection(parsed),
                CreatePrivacy = privacy is null ? null : () => CreatePrivacy()!,
                ChangesBudget = parsed.GetValue(Protection.ChangeBudget),
                SamplesPerClient = protection.DeviceSamples,
                ThreatModel = protection.ThreatModel,
                Compression = ClientConduct.ReadCompression(parsed, ClientConduct.Up),
                ModelCompression = ClientConduct.ReadModelCompression(parsed),
                SecureAggregation = protection.SecureAggregation,
                Seed = Usage.AtLeast(CommonOptions.Seed.Name, parsed.GetValue(CommonOptions.Seed), 0),
                RoundTime = TimeSpan.FromSeconds(Usage.Within(RoundTime.Name, parsed.GetValue(RoundTime), 0, 1e7)),
                State = parsed.GetRequiredValue(State),
                Updates = parsed.GetValue(Updates) is { } place ? CheckpointPlace.Open(place, parsed) : null,
                SiloPort = parsed.GetValue(SiloPort),
                SiloAddress = parsed.GetValue(SiloAddress) is { } address ? ParseSiloAddress(address) : null,
                RedisPassword = Environment.GetEnvironmentVariable("SKEIN_REDIS_PASSWORD"),
                Listen = ParseListen(parsed.GetRequiredValue(Listen)),
            },
            Warnings = [.. PrivacyWarnings.OfServer(protection, privacy, rounds, fraction, clients)],
            Telemetry = TelemetrySyntax.Read(parsed),
            RunDirectory = parsed.GetValue(CommonOptions.RunDirectory),
            Json = parsed.GetValue(CommonOptions.Json),
        };
        try
        {
            FederatedServer.Validate(options.Server);
            return options;
        }
        catch (FederatedException error)
        {
            throw new UsageException(error.Message);
        }

        DifferentialPrivacy? CreatePrivacy() =>
            protection.CreateForDevices(rounds, fraction, parsed.GetValue(Clients), algorithm.Configure(local));
    }

    private static IPAddress ParseSiloAddress(string text) => IPAddress.TryParse(text, out IPAddress? address)
        ? address
        : throw new UsageException($"{SiloAddress.Name} is '{text}': give an IP address without a port, as in 10.0.0.5");

    private static IPEndPoint ParseListen(string text) =>
        IPEndPoint.TryParse(text, out IPEndPoint? address) && text.Contains(':', StringComparison.Ordinal)
            ? address
            : throw new UsageException(
                $"{Listen.Name} is '{text}': expected an IP address of this host and a port, for example 0.0.0.0:7443");
}
