using System.CommandLine;
using System.Net;
using Skein.Cli.LibTorch;
using Skein.Cli.Train;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.Observability;
using Skein.Hosting.ParameterServers;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using Skein.Training;
using Skein.Training.Compression;
using Skein.Workloads;

namespace Skein.Cli.Servers;

/// <summary>Runs <c>skein parameter-server</c>: the parts of a job with parameter servers, each started on its own host.</summary>
internal static class ParameterServerCommand
{
    private static readonly Option<string?> CoordinatorAddress = new("--coordinator")
    {
        HelpName = "HOST:PORT",
        Description = "Address of the job's coordinator [default: SKEIN_COORDINATOR]",
    };

    private static readonly Option<string> Listen = new("--listen")
    {
        HelpName = "ADDRESS",
        Description = "Address to listen on; it must be reachable from the other hosts",
        DefaultValueFactory = _ => "127.0.0.1",
    };

    private static readonly Option<int?> Number = new("--number")
    {
        HelpName = "N",
        Description = "Index of this server, starting at 0; the lowest indices are the shards' primaries [default: the next free index]",
    };

    private static readonly Option<int> Port = NewOption.Number<int>(
        "--port", "P", "Port of the coordinator [default: a free port]");
    private static readonly Option<int> Workers = NewOption.Count("--workers", "W", "Initial number of workers");
    private static readonly Option<int> Shards = NewOption.Count("--servers", "S", "Number of parameter-server shards");
    private static readonly Option<string?> Model = NewOption.Text(
        "--model", "NAME", "Model to use, from those the workload offers [default: the workload's first model]");
    private static readonly Option<PlacementRule> Rule = NewOption.WithDefault(
        "--rule", "R", "Placement rule: ByLoad or ConsistentHash", PlacementRule.ByLoad);
    private static readonly Argument<string> WorkloadName = new("WORKLOAD") { Description = "Workload, for example fashion-mnist" };

    public static Command Create()
    {
        var serve = new Command("serve", "Serve one parameter shard until the job ends")
        {
            CoordinatorAddress, Listen, Number,
        };
        foreach (Option option in JobFlags.Named("--metrics-port", "--otlp")) serve.Add(option);
        serve.SetAction(ServeAsync);
        var coordinate = new Command("coordinate", "Run the coordinator that servers and workers register with") { Workers, Listen, Port };
        foreach (var option in ServerSyntax.All.Concat(JobCheckpointSyntax.All)) coordinate.Add(option);
        coordinate.SetAction(CoordinateAsync);
        var placement = new Command(
            "placement", "Show how a model's parameters would be assigned to servers") { WorkloadName, Model, Shards, Rule };
        placement.SetAction(PrintPlacementAsync);
        return new Command("parameter-server", "Run parameter servers and their coordinator on separate hosts")
        {
            serve, coordinate, placement,
        };
    }

    private static async Task<int> ServeAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        string? address = parsed.GetValue(CoordinatorAddress)
            ?? Environment.GetEnvironmentVariable(ParameterServerOptions.CoordinatorVariable);
        if (string.IsNullOrEmpty(address))
        {
            throw new UsageException($"no coordinator: give --coordinator HOST:PORT, or set {ParameterServerOptions.CoordinatorVariable}");
        }

        (string host, int port) = ShardServerOptions.ParseCoordinator(address);
        IPAddress listen = ParseListen(parsed);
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

    private static async Task<int> CoordinateAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        int workers = Usage.AtLeast(parsed, Workers, 1);
        ShardServerOptions server = ServerSyntax.Read(parsed);
        JobSettings settings = Usage.Of(
            () => server.ToSettings(workers, "sgd", 0, parsed.GetValue(CommonOptions.Seed), ShardServerOptions.ReadTimeout()));
        settings = JobCheckpointSyntax.Apply(parsed, settings);
        var listen = new IPEndPoint(ParseListen(parsed), ParsePort(parsed));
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

    private static async Task<int> PrintPlacementAsync(ParseResult parsed, CancellationToken cancellationToken)
    {
        string name = parsed.GetRequiredValue(WorkloadName);
        (Workload workload, string modelName) = TrainSyntax.ReadModel(name, parsed.GetValue(Model));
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

    private static int ParsePort(ParseResult parsed) => parsed.GetValue(Port) is >= 0 and <= IPEndPoint.MaxPort and var port
        ? port
        : throw new UsageException($"--port is {parsed.GetValue(Port)}: give a number from 0 to {IPEndPoint.MaxPort}");

    private static IPAddress ParseListen(ParseResult parsed) => IPAddress.TryParse(parsed.GetRequiredValue(Listen), out IPAddress? address)
        ? address
        : throw new UsageException($"--listen is '{parsed.GetValue(Listen)}': give an IP address of this host");
}
