using System.Net;
using System.Threading.Channels;
using Microsoft.Extensions.Logging;
using Skein.Federated.Server;
using Skein.TestKit;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Devices;

/// <summary>A coordinator and its devices in this process, with a temporary folder and the coordinator's log.</summary>
internal sealed class LocalFederation : ILogger, IDisposable
{
    /// <summary>Far below the default round time, so that a round that waits for it fails the test.</summary>
    public static readonly TimeSpan Timeout = TimeSpan.FromMinutes(2);

    private readonly Channel<string> log = Channel.CreateUnbounded<string>();

    public string Folder { get; } = Directory.CreateTempSubdirectory("skein-federation-").FullName;

    public static Tensor SquaredError(Tensor output, Tensor labels) => nn.functional.mse_loss(output, labels);

    /// <summary>Returns y = w x with w = 0. One full-batch step on <see cref="Constant"/> data changes w by 0.2 (label - w).</summary>
    public static nn.Module<Tensor, Tensor> Line()
    {
        var model = nn.Linear(1, 1, hasBias: false);
        nn.init.zeros_(model.weight);
        return model;
    }

    /// <summary>Returns samples with x = 1 and the given label.</summary>
    public static InMemoryDataset Constant(int samples, float label) => new(ones(samples, 1), ones(samples, 1) * label);

    public static float WeightOf(nn.Module model) => model.parameters().Single().item<float>();

    public static async Task<RoundRecord[]> RoundsOfAsync(FederatedServer server) =>
        await server.RoundsAsync().ToArrayAsync().AsTask().WaitAsync(Timeout);

    public FederatedServerOptions Options(int rounds, int clients) => new()
    {
        Rounds = rounds,
        MinimumClients = 1,
        Clients = clients,
        Local = new LocalTraining(Epochs: 1, BatchSize: 1000, LearningRate: 0.1),
        State = Path.Combine(Folder, "state"),
        Listen = new IPEndPoint(IPAddress.Loopback, LoopbackPorts.Free()),
        Logger = this,
    };

    public FederatedClientOptions DeviceOptions(FederatedServer server, int client) => new()
    {
        Server = new Uri($"https://{server.Endpoint}"),
        TokenFile = Path.Combine(server.Folder, "enrolment.token"),
        ServerCertificate = Path.Combine(server.Folder, "server.crt"),
        StateDirectory = Path.Combine(Folder, $"device-{client}"),
        Client = client,
        Name = $"clinic {(char)('A' + client)}",
    };

    /// <summary>Runs a device with a <see cref="Line"/> model on constant data, and returns its final weight.</summary>
    public static async Task<float> TrainAsync(FederatedClientOptions options, int samples, float label, Action? beforeStep = null)
    {
        using InMemoryDataset data = Constant(samples, label);
        using var device = new FederatedClient(Line(), Loss, data, options);
        await device.RunAsync().WaitAsync(Timeout);
        return WeightOf(device.Model);

        Tensor Loss(Tensor output, Tensor labels)
        {
            beforeStep?.Invoke();
            return SquaredError(output, labels);
        }
    }

    /// <summary>Waits for the next line in the coordinator's log that contains the text.</summary>
    public Task<string> LoggedAsync(string text) =>
        log.Reader.ReadAllAsync().FirstAsync(line => line.Contains(text, StringComparison.Ordinal)).AsTask().WaitAsync(Timeout);

    public void Log<TState>(
        LogLevel logLevel, EventId eventId, TState state, Exception? exception, Func<TState, Exception?, string> formatter) =>
        log.Writer.TryWrite(formatter(state, exception));

    public bool IsEnabled(LogLevel logLevel) => true;

    public IDisposable? BeginScope<TState>(TState state) where TState : notnull => null;

    public void Dispose() => Directory.Delete(Folder, recursive: true);
}
