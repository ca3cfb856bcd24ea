using System.Collections.Concurrent;
using System.Globalization;
using System.Net;
using Microsoft.Extensions.Logging;
using Skein.Data;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Edge;
using Skein.Federated;
using Skein.Federated.Server;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Tables;
using static TorchSharp.torch;

namespace Skein.Export.Tests.Edge;

/// <summary>A coordinator of the default table model and its devices, in this process and a temporary folder.</summary>
internal sealed class EdgeFederation : ILogger, IDisposable
{
    public static readonly TimeSpan Timeout = TimeSpan.FromMinutes(3);

    private static readonly TablePreprocessor Preprocessor = new(
        [
            new NumberEncoder { Name = "age", Center = 40, Spread = 10, FlagsMissing = true, Knots = [-1, 0, 1] },
            new CategoryEncoder { Name = "make", Values = ["Ford", "Škoda", ""] },
            new BooleanEncoder { Name = "insured" },
        ],
        new Target("fraud") { Labels = ["no", "yes"] });

    private static readonly ModelDescription Description = TableModels.Describe(Preprocessor) with
    {
        Architecture = new(TableModels.WorkloadName, "mlp", new() { ["width"] = 8, ["blocks"] = 1 }),
    };

    private static readonly Lazy<byte[]> Package = new(static () =>
    {
        using nn.Module<Tensor, Tensor> model = CreateModel();
        return TrainingGraph.CreatePackage(model, TableModels.Loss, Description);
    });

    private readonly string folder = Directory.CreateTempSubdirectory("skein-edge").FullName;
    private int servers;

    /// <summary>Receives the devices' warnings.</summary>
    public Action<string>? Warned { get; set; }

    /// <summary>The errors that were logged.</summary>
    public ConcurrentQueue<string> Errors { get; } = [];

    /// <summary>Returns the model with fixed parameters. Other tests use LibTorch's global generator at the same time.</summary>
    public static nn.Module<Tensor, Tensor> CreateModel()
    {
        nn.Module<Tensor, Tensor> model = TableModels.Create(Description);
        using var scope = NewDisposeScope();
        using var noGradients = no_grad();
        using var random = new Generator(1);
        foreach (Tensor parameter in model.parameters()) parameter.copy_(randn(parameter.shape, generator: random) * 0.2);
        return model;
    }

    /// <summary>Returns a client's rows: 10, 17, 24 and so on, with missing values and an unknown category.</summary>
    public static Dictionary<string, object?>[] RecordsOf(int client) =>
    [
        .. Enumerable.Range(client * 100, 10 + (7 * client)).Select(static row => new Dictionary<string, object?>
        {
            ["age"] = row % 6 == 0 ? null : 20.5 + (row * 7 % 45),
            ["make"] = ((string?[])["Ford", "Škoda", null, "Lada"])[row % 4],
            ["insured"] = row % 3 == 0,
            ["fraud"] = row * 7 % 45 > 20 ? "yes" : "no",
        }),
    ];

    public static float[] ParametersOf(nn.Module model) => [.. model.parameters().SelectMany(static one => one.data<float>().ToArray())];

    public static async Task<float[]> FinishAsync(FederatedServer server)
    {
        await server.RoundsAsync().ToArrayAsync().AsTask().WaitAsync(Timeout);
        return ParametersOf(server.Model);
    }

    /// <summary>Returns LibTorch's probabilities for a client's file, through the preprocessing of training.</summary>
    public float[] Probabilities(nn.Module<Tensor, Tensor> model, int client)
    {
        using var scope = NewDisposeScope();
        using InMemoryDataset data = Read(client);
        return model.call(data.Features).softmax(1).data<float>().ToArray();
    }

    public string PathOf(string name) => Path.Combine(folder, name);

    public string FileOf(int client)
    {
        string path = PathOf($"client-{client}.csv");
        IEnumerable<string> lines = RecordsOf(client).Select(static row =>
            string.Create(CultureInfo.InvariantCulture, $"{row["fraud"]},{row["make"]},{row["age"] ?? "NA"},{row["insured"]}"));
        if (!File.Exists(path)) File.WriteAllLines(path, ["fraud,Make,age,insured", .. lines]);
        return path;
    }

    public Task<FederatedServer> StartAsync(int clients, Func<FederatedServerOptions, FederatedServerOptions>? change = null)
    {
        FederatedServerOptions options = Options(clients);
        return FederatedServer.StartAsync(CreateModel(), TableModels.Loss, change?.Invoke(options) ?? options);
    }

    public FederatedServerOptions Options(int clients) => new()
    {
        Rounds = 3,
        MinimumClients = clients,
        Clients = clients,
        Local = new LocalTraining(Epochs: 2, BatchSize: 8, LearningRate: 0.05),
        State = PathOf($"server-{servers++}"),
        Listen = new IPEndPoint(IPAddress.Loopback, 0),
        CreateTrainingPackage = static _ => Package.Value,
    };

    public FederatedClientOptions Connection(FederatedServer server, int client) => new()
    {
        Server = new Uri($"https://{server.Endpoint}"),
        TokenFile = Path.Combine(server.Folder, "enrolment.token"),
        ServerCertificate = Path.Combine(server.Folder, "server.crt"),
        StateDirectory = $"{server.Folder}-device-{client}",
        Client = client,
        Logger = this,
    };

    public async Task RunLibTorchAsync(FederatedServer server, int client)
    {
        using InMemoryDataset data = Read(client);
        using var device = new FederatedClient(CreateModel(), TableModels.Loss, data, Connection(server, client));
        await device.RunAsync().WaitAsync(Timeout);
    }

    public async Task<int> RunEdgeAsync(FederatedClientOptions connection, EdgeOptions? options = null)
    {
        using var device = new EdgeClient(connection, (options ?? new()) with { Data = FileOf(connection.Client!.Value) });
        return await device.RunAsync().WaitAsync(Timeout);
    }

    public void Log<TState>(
        LogLevel logLevel, EventId eventId, TState state, Exception? exception, Func<TState, Exception?, string> formatter)
    {
        if (logLevel >= LogLevel.Error) Errors.Enqueue(formatter(state, exception));
        if (logLevel == LogLevel.Warning) Warned?.Invoke(formatter(state, exception));
    }

    public bool IsEnabled(LogLevel logLevel) => true;

    public IDisposable? BeginScope<TState>(TState state) where TState : notnull => null;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    private InMemoryDataset Read(int client)
    {
        EncodedRows rows = Preprocessor.Read(Table.Open(FileOf(client))).Single();
        return new InMemoryDataset(
            tensor(rows.Features, [rows.Targets.Length, Preprocessor.Width]),
            tensor(Array.ConvertAll(rows.Targets, static one => (long)one)));
    }
}
