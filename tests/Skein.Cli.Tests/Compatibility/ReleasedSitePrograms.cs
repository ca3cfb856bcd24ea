using System.Net;
using Skein.Federated;
using Skein.Federated.Server;
using Skein.Training;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>Federations of two programs, whose half-trained state is stored in tests/compatibility/583eea65.</summary>
/// <remarks>The script <c>freeze</c> compiled this file against that release, so an edit must not change what a program computes.</remarks>
internal static class ReleasedSitePrograms
{
    private const int Rounds = 5;

    /// <summary>Writes the weights from which the federation starts.</summary>
    public static void SaveInitialWeights(string folder)
    {
        using var model = CreateModel();
        using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 1));
        loop.Save(Path.Combine(folder, "start.safetensors"));
    }

    /// <summary>Runs a federation of sites with their own loops, and returns each site's epochs, losses and final state.</summary>
    /// <param name="folder">The folder of the initial weights and of all state.</param>
    /// <param name="beginEpoch">Called by each site with the number of an epoch, before its first step.</param>
    public static async Task<Dictionary<string, float[]>[]> RunLoopsAsync(string folder, Action<int>? beginEpoch = null)
    {
        var started = new TaskCompletionSource<IPEndPoint>(TaskCreationOptions.RunContinuationsAsynchronously);
        using var limit = new CancellationTokenSource(TimeSpan.FromMinutes(2));
        Task coordinator = new CoordinatorJob
        {
            Weights = Path.Combine(folder, "start.safetensors"),
            State = Path.Combine(folder, "server"),
            RunDirectory = Path.Combine(folder, "run"),
            Listen = new(IPAddress.Loopback, 0),
            Rounds = Rounds,
            Strategy = "fedadam",
            Started = server => started.SetResult(server.Endpoint),
        }.RunAsync(limit.Token);
        await await Task.WhenAny(started.Task, coordinator);

        IPEndPoint address = await started.Task;
        Task<Dictionary<string, float[]>>[] sites = [StartSite(0), StartSite(1)];
        Dictionary<string, float[]>[] results = await Task.WhenAll(sites).WaitAsync(limit.Token);
        await coordinator;
        return results;

        Task<Dictionary<string, float[]>> StartSite(int site) => Task.Factory.StartNew(
            () => TrainSite(site, DescribeSite(folder, site, address), beginEpoch),
            limit.Token, TaskCreationOptions.LongRunning, TaskScheduler.Default);
    }

    /// <summary>Runs a federation with a custom strategy up to a round, and returns the coordinator's weights.</summary>
    public static async Task<float[]> RunStrategyAsync(string folder, int rounds = Rounds)
    {
        using var limit = new CancellationTokenSource(TimeSpan.FromMinutes(2));
        var options = new FederatedServerOptions
        {
            Rounds = rounds,
            MinimumClients = 2,
            CreateStrategy = static () => new HeavyBall(),
            State = Path.Combine(folder, "server"),
            Listen = new(IPAddress.Loopback, 0),
        };
        await using FederatedServer server = await FederatedServer.StartAsync(CreateModel(), ComputeLoss, options, limit.Token);
        Task[] sites = [TakePartAsync(0), TakePartAsync(1)];
        await server.RoundsAsync(limit.Token).ToListAsync(limit.Token);
        await Task.WhenAll(sites);
        return ReadWeights(server.Model);

        async Task TakePartAsync(int site)
        {
            Tensor features = CreateFeatures(site);
            using var data = new InMemoryDataset(features, ComputeLabels(features));
            using var client = new FederatedClient(CreateModel(), ComputeLoss, data, DescribeSite(folder, site, server.Endpoint));
            await client.RunAsync(limit.Token);
        }
    }

    private static FederatedClientOptions DescribeSite(string folder, int site, IPEndPoint server) => new()
    {
        Server = new Uri($"https://{server}"),
        ServerCertificate = Path.Combine(folder, "server/server.crt"),
        TokenFile = Path.Combine(folder, "server/enrolment.token"),
        StateDirectory = Path.Combine(folder, $"site-{site}"),
    };

    private static Dictionary<string, float[]> TrainSite(int site, FederatedClientOptions federation, Action<int>? beginEpoch)
    {
        using Tensor features = CreateFeatures(site);
        using Tensor labels = ComputeLabels(features);
        using var loader = utils.data.DataLoader(utils.data.TensorDataset(features, labels), 16);
        using var model = CreateModel();
        using var optimizer = optim.AdamW(model.parameters(), 0.05);
        var schedule = optim.lr_scheduler.ExponentialLR(optimizer, 0.8);
        int iterations = 0;
        List<float> epochs = [];
        List<float> losses = [];

        using var loop = new DistributedLoop(model, optimizer, schedule, new() { Federation = federation });
        loop.ExtraState.Register(() => iterations);
        foreach (int epoch in loop.Epochs(Rounds))
        {
            beginEpoch?.Invoke(epoch);
            epochs.Add(epoch);
            foreach (IList<Tensor> batch in loop.Batches(loader))
            {
                using var scope = NewDisposeScope();
                losses.Add(loop.Step(ComputeLoss(model.call(batch[0]), batch[1])));
                iterations++;
            }

            schedule.step();
        }

        return new()
        {
            ["epochs"] = [.. epochs],
            ["iterations"] = [iterations],
            ["losses"] = [.. losses],
            ["model"] = ReadWeights(model),
        };
    }

    private static Tensor CreateFeatures(int site) => ((arange(32 * 4, dtype: float32) * 0.7) + site).sin().reshape(32, 4);

    private static Tensor ComputeLabels(Tensor features) => features.sum(1, keepdim: true).square();

    private static Tensor ComputeLoss(Tensor output, Tensor labels) => nn.functional.mse_loss(output, labels);

    private static float[] ReadWeights(nn.Module model) => [.. model.parameters().SelectMany(static weights => weights.data<float>())];

    // Sites on threads share LibTorch's generator, so the weights do not come from it.
    private static TorchSharp.Modules.Sequential CreateModel()
    {
        var model = nn.Sequential(nn.Linear(4, 3), nn.Tanh(), nn.Linear(3, 1));
        using var noGradient = no_grad();
        foreach (Tensor weights in model.parameters())
        {
            weights.copy_(0.5 * (arange(weights.numel(), dtype: float32) * 1.3).cos().reshape(weights.shape));
        }

        return model;
    }

    /// <summary>Server momentum without <c>Memory</c>, so the coordinator stores the fields by their names.</summary>
    private sealed class HeavyBall : FedAvg
    {
        private float[] velocity = [];
        private int steps;

        protected override void Step(Span<float> model, Span<float> change)
        {
            if (velocity is []) velocity = new float[model.Length];
            steps++;
            for (int at = 0; at < model.Length; at++)
            {
                velocity[at] = (0.5f * velocity[at]) + change[at];
                model[at] += velocity[at] / steps;
            }
        }
    }
}
