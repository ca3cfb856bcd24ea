using System.CommandLine;
using System.Net;
using Skein.Cli.LibTorch;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.Launching;
using Skein.Hosting.Observability;
using Skein.Hosting.ParameterServers;
using Skein.Jobs.Settings;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Placement;
using Skein.Training;
using Skein.Training.Compression;
using Skein.Workloads;

namespace Skein.Cli.Servers;

/// <summary>Runs <c>skein parameter-server</c>: the parts of a job with parameter servers, each started on its own host.</summary>
internal static class ParameterServerCommand
{
    private static readonly Option<string?> CoordinatorAddress = NewOption.Text(
        "--coordinator", "HOST:PORT", "Address of the job's coordinator [default: SKEIN_COORDINATOR]");

    private static readonly Option<string> Listen = NewOption.WithDefault(
        "--listen", "ADDRESS", "Address to listen on; it must be reachable from the other hosts", "127.0.0.1");

    private static readonly Option<int?> Number = NewOption.Number<int?>(
        "--number", "N",
        "Index of this server, starting at 0; the lowest indices are the shards' primaries [default: the next free index]");

    private static readonly Option<int> Port = NewOption.Number<int>(
        "--port", "P", "Port of the coordinator [default: a free port]");
    private static readonly Option<int> Workers = NewOption.Count("--workers", "W", "Initial number of workers");
    private static readonly Option<int> Shards = NewOption.Count("--servers", "S", "Number of parameter-server shards");
    private static readonly Option<string?> Model = NewOption.Text(
        "--model", "NAME", "Model to use, from those the workload offers [default: the workload's first model]");
    private static readonly Option<PlacementRule> Rule = NewOption.WithDefault(
        "--rule", "R", "Placement rule: ByLoad or ConsistentHash", PlacementRule.ByLoad);
    private static readonly Argument<string> WorkloadName = new("WORKLOAD") { Description = "Workload, for example fashion-mnist" };

    public static Command Create() => new("parameter-server", "Run parameter servers and their coordinator on separate hosts")
    {
        NewCommand.Of(
            "serve", "Serve one parameter shard until the job ends",
            [CoordinatorAddress, Listen, Number, .. JobFlags.Named("--metrics-port", "--metrics-listen", "--otlp")], ServeAsync),
        NewCommand.Of(
            "coordinate", "Run the coordinator that servers and workers register with",
            [Workers, Listen, Port, .. ServerSyntax.All, .. JobCheckpointSyntax.All], CoordinateAsync),
        NewCommand.Of(
            "placement", "Show how a model's parameters would be assigned to servers", [WorkloadName, Model, Shards, Rule],
            PrintPlacementAsync),
    };

    private static async Task<int> ServeAsync(ParseResult parsed)
    {
        string? address = parsed.GetValue(CoordinatorAddress)
            ?? Environment.GetEnvironmentVariable(ParameterServerOptions.CoordinatorVariable);
        if (string.IsNullOrEmpty(address))
        {
            throw new UsageException($"no coordinator: give --coordinator HOST:PORT, or set {ParameterServerOptions.CoordinatorVariable}");
        }

        (string host, int port) = ShardServerOptions.ParseCoordinator(address);
        IPAddress listen = Usage.Endpoint(parsed.GetRequiredValue(Listen)).Address;
        JobSecret secret = RequireSecret();
        using TelemetryExport? export = TelemetrySettings.Of(JobFlags.Read(parsed)).Start();
        using var interruption = new Interruption();
        await using var shard = await ShardHost.StartAsync(new ParameterShardOptions
        {
            CoordinatorHost = host,
            CoordinatorPort = port,
            Secret = secret,
            Address = listen,
            Number = parsed.GetValue(Number),
            Timeout = ShardServerOptions.ReadTimeout(),
            Decoder = static method => CompressionSpec.Parse(method).CreateCodec(seed: 0).Decode,
            Logger = LauncherEnvironment.CreateLogger(),
        }, interruption.Token);
        await shard.Completion.WaitAsync(interruption.Token);
        return 0;
    }

    private static async Task<int> CoordinateAsync(ParseResult parsed)
    {
        int workers = Usage.AtLeast(parsed, Workers, 1);
        ShardServerOptions server = ServerSyntax.Read(parsed);
        JobSettings settings = Usage.Of(
            () => server.ToSettings(workers, "sgd", 0, parsed.GetValue(CommonOptions.Seed), ShardServerOptions.ReadTimeout()));
        settings = JobCheckpointSyntax.Apply(parsed, settings);
        IPEndPoint listen = Usage.Endpoint(parsed.GetRequiredValue(Listen), parsed.GetValue(Port));
        JobSecret secret = RequireSecret();
        using var interruption = new Interruption();
        await using var coordinator = await CoordinatorHost.StartAsync(new CoordinatorOptions
        {
            Servers = settings.Servers,
            Replicas = server.Replicas,
            Workers = settings.Workers,
            Elastic = settings.Elastic,
            Settings = settings.ToJson(),
        }, secret, listen, interruption.Token);
        await Console.Error.WriteLineAsync($"coordinator at {coordinator.Endpoint}");
        return await coordinator.Finished.WaitAsync(interruption.Token) is { } failure ? throw new ParameterServerException(failure) : 0;
    }

    private static async Task<int> PrintPlacementAsync(ParseResult parsed)
    {
        Workload workload = WorkloadChoice.Find(parsed.GetRequiredValue(WorkloadName));
        string modelName = WorkloadChoice.ModelOf(workload, parsed.GetValue(Model));
        int servers = Usage.AtLeast(parsed, Shards, 1);
        await LibTorchFetch.EnsureLoadedAsync();
        using var model = workload.CreateModel(modelName, 0);
        ParameterSpec[] parameters = [.. model.named_parameters()
            .Select(static entry => new ParameterSpec(entry.name, entry.parameter.numel()))];
        Console.Write(Usage.Of(() => ServerPlacement.Create(parameters, servers, parsed.GetValue(Rule))));
        return 0;
    }

    private static JobSecret RequireSecret() => JobSecret.FromEnvironment()
        ?? throw new UsageException(
            "no secret for the job: set SKEIN_JOB_SECRET (or SKEIN_JOB_SECRET_FILE) to the output of: openssl rand -hex 32, the same "
            + "for every process");
}
