using System.Collections.Concurrent;
using System.Net;
using Skein.Federated.Ledger;
using Skein.Federated.Server;
using Skein.TestKit;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Devices;

/// <summary>A coordinator, and devices of which some take longer than others.</summary>
[Trait("Tier", "Full")]
public sealed class UnequalDeviceTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-unequal-").FullName;
    private readonly InMemoryDataset data = new(ones(8, 2), ones(8, 1));

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public async Task Updates_that_models_have_overtaken_count_by_their_age_where_nobody_waits()
    {
        var ages = new ConcurrentQueue<(int Client, int Staleness)>();
        using ManualResetEventSlim slow = new(), other = new();
        FederatedServerOptions options = Options(rounds: 4) with { MinimumClients = 3, CreateStrategy = () => new Buffered(ages) };
        await using FederatedServer server = await StartAsync(options);
        // Client 2 begins with the first model, and is done when there are two others; client 0 waits with the third for it.
        Task<int>[] devices =
        [
            TakePartAsync(server, 0, step => WaitIf(step == 3, other)), TakePartAsync(server, 1, static _ => { }),
            TakePartAsync(server, 2, step => WaitIf(step == 1, slow)),
        ];
        var rounds = new List<RoundRecord>();
        await foreach (RoundRecord round in server.RoundsAsync())
        {
            rounds.Add(round);
            if (rounds.Count == 2) slow.Set();
            if (rounds.Count == 3) other.Set();
        }

        await Task.WhenAll(devices);
        Assert.All(rounds, static round => Assert.Equal((2, 0, true), (round.Round.Arrived, round.Round.Late, round.Round.IsApplied)));
        Assert.Equal([(0, 0), (1, 0), (0, 0), (1, 0), (1, 0), (2, 2)], ages.Take(6));
        Assert.Single(
            RoundLedger.Verify(Path.Combine(server.Folder, RoundLedger.FileName), out _),
            static round => round.Members.Contains("2") && round.Round == 3);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task An_update_after_a_round_is_full_counts_in_the_next_though_the_coordinator_is_lost(bool isStillOpen)
    {
        var ages = new ConcurrentQueue<(int Client, int Staleness)>();
        using ManualResetEventSlim late = new(), close = new(), open = new();
        using SemaphoreSlim closing = new(0), opening = new(0);
        int opened = 0;
        FederatedServerOptions options = Options(rounds: 2) with { MinimumClients = 3 };
        Task<int>[] devices;
        string copy = Path.Combine(folder, "copy");
        await using (FederatedServer lost = await StartAsync(options with
        {
            CreateStrategy = () => new Buffered(ages)
            {
                Adding = () => Hold(closing, close),
                Configuring = () => { if (++opened == 2) Hold(opening, open); },
            },
        }))
        {
            using var end = new CancellationTokenSource();
            devices =
            [
                TakePartAsync(lost, 0, static _ => { }, end.Token), TakePartAsync(lost, 1, static _ => { }, end.Token),
                TakePartAsync(lost, 2, _ => late.Wait(CancellationToken.None), end.Token),
            ];
            // The third update comes while the first two become a model, and waits for the next round.
            await closing.WaitAsync();
            if (isStillOpen) CopyFolder(lost.Folder, copy);
            late.Set();
            string updates = Path.Combine(lost.Folder, "updates");
            await Poll.UntilAsync(() => !Directory.EnumerateFiles(updates, "1-2-*").All(Path.HasExtension));
            close.Set();
            await opening.WaitAsync();
            string changed = isStillOpen ? "devices" : "";
            CopyFolder(Path.Combine(lost.Folder, changed), Path.Combine(copy, changed));
            await end.CancelAsync();
            open.Set();
        }

        await Task.WhenAll(devices.Select(static device => device.ContinueWith(static _ => { }, TaskScheduler.Default)));
        ages.Clear();
        await using FederatedServer server = await StartAsync(
            options with { State = copy, MinimumClients = 1, CreateStrategy = () => new Buffered(ages) });
        Task<int> again = TakePartAsync(server, 2, static _ => { });
        var rounds = new List<RoundRecord>();
        await foreach (RoundRecord round in server.RoundsAsync()) rounds.Add(round);
        await again;
        Assert.Equal([[0, 1], [2]], rounds.Select(static round => round.Round.Members));
        Assert.Equal([(2, 1)], ages.Skip(isStillOpen ? 2 : 0));
    }

    [Fact]
    public async Task Of_more_devices_than_a_round_has_the_first_to_be_done_count()
    {
        using var slow = new ManualResetEventSlim();
        FederatedServerOptions options = Options(rounds: 2) with { MinimumClients = 2, Clients = 4, Fraction = 0.5, OverSelection = 2 };
        await using FederatedServer server = await StartAsync(options);
        Task<int>[] devices =
            [.. Enumerable.Range(0, 4).Select(client => TakePartAsync(server, client, step => WaitIf(client > 1 && step == 1, slow)))];
        var rounds = new List<RoundRecord>();
        await foreach (RoundRecord round in server.RoundsAsync())
        {
            rounds.Add(round);
            slow.Set();
        }

        await Task.WhenAll(devices);
        Assert.Equal((4, 2, 2, true), (rounds[0].Round.Selected, rounds[0].Round.Arrived, rounds[0].Dropped, rounds[0].Round.IsApplied));
        Assert.Equal([2, 3], rounds[0].Round.Dropped);
        // Two of the first round, and perhaps as many of this one.
        Assert.InRange(rounds[1].Round.Late, 1, 4);
    }

    [Fact]
    public async Task A_training_does_not_go_on_with_other_settings()
    {
        FederatedServerOptions options = Options(rounds: 1) with { CreateStrategy = static () => new FedProx(0.1) };
        await (await StartAsync(options)).DisposeAsync();
        await AssertRefusedAsync("FedProx(0.1), not FedProx(0.2)", options with { CreateStrategy = static () => new FedProx(0.2) });
        await AssertRefusedAsync("not learning rate 0.5", options with { Local = options.Local with { LearningRate = 0.5 } });

        static async Task AssertRefusedAsync(string reason, FederatedServerOptions other) => Assert.Contains(
            reason, (await Assert.ThrowsAsync<FederatedException>(() => StartAsync(other))).Message, StringComparison.Ordinal);
    }

    private static void WaitIf(bool isSlow, ManualResetEventSlim end)
    {
        if (isSlow) end.Wait();
    }

    private static void Hold(SemaphoreSlim reached, ManualResetEventSlim end)
    {
        reached.Release();
        end.Wait();
    }

    private static void CopyFolder(string from, string to)
    {
        foreach (string file in Directory.EnumerateFiles(from, "*", SearchOption.AllDirectories))
        {
            // Held by whoever has the folder.
            if (Path.GetFileName(file) == "lock") continue;
            string copy = Path.Combine(to, Path.GetRelativePath(from, file));
            Directory.CreateDirectory(Path.GetDirectoryName(copy)!);
            File.Copy(file, copy, overwrite: true);
        }
    }

    private FederatedServerOptions Options(int rounds) => new()
    {
        Rounds = rounds,
        MinimumClients = 1,
        Local = new LocalTraining(Epochs: 1, BatchSize: 8, LearningRate: 0.1),
        State = Path.Combine(folder, "state"),
        Listen = new IPEndPoint(IPAddress.Loopback, 0),
    };

    private static Task<FederatedServer> StartAsync(FederatedServerOptions options)
    {
        var model = nn.Linear(2, 1);
        // A coordinator that goes on has to begin with the same model.
        foreach (Tensor parameter in model.parameters()) nn.init.zeros_(parameter);
        return FederatedServer.StartAsync(model, static (output, labels) => nn.functional.mse_loss(output, labels), options);
    }

    /// <param name="server">The coordinator.</param>
    /// <param name="client">Which device it is.</param>
    /// <param name="step">Called before each of its steps, of which it makes one a round, with its number from 1.</param>
    /// <param name="cancellationToken">Ends the device.</param>
    private async Task<int> TakePartAsync(
        FederatedServer server, int client, Action<int> step, CancellationToken cancellationToken = default)
    {
        int steps = 0;
        using var device = new FederatedClient(nn.Linear(2, 1), Loss, data, new FederatedClientOptions
        {
            Server = new Uri($"https://{server.Endpoint}"),
            TokenFile = Path.Combine(server.Folder, "enrolment.token"),
            ServerCertificate = Path.Combine(server.Folder, "server.crt"),
            StateDirectory = Path.Combine(folder, $"device-{client}"),
            Client = client,
        });
        return await device.RunAsync(cancellationToken);

        Tensor Loss(Tensor output, Tensor labels)
        {
            step(++steps);
            return nn.functional.mse_loss(output, labels);
        }
    }

    /// <summary>Makes a model of every two updates, and tells how old they are.</summary>
    private sealed class Buffered(ConcurrentQueue<(int Client, int Staleness)> ages) : FedAvg
    {
        public override int? BufferSize => 2;

        public Action Adding { get; init; } = static () => { };

        public Action Configuring { get; init; } = static () => { };

        public override LocalTraining Configure(LocalTraining asked)
        {
            Configuring();
            return base.Configure(asked);
        }

        protected override void Add(ClientUpdate update)
        {
            Adding();
            ages.Enqueue((update.Client, update.Staleness));
            base.Add(update);
        }
    }
}
