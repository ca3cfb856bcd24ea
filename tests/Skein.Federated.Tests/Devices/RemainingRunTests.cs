using System.Globalization;
using System.Text.RegularExpressions;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Devices.Scoring;
using Skein.Federated.Ledger;
using Skein.Federated.Privacy;
using Skein.Federated.Server;
using Skein.Federated.Tests.Privacy;
using static Skein.Federated.Tests.Devices.LocalFederation;

namespace Skein.Federated.Tests.Devices;

/// <summary>A device spends nothing on a run that it cannot finish. Each round here is a Gaussian release with a ratio of 0.2.</summary>
public sealed class RemainingRunTests : IDisposable
{
    private readonly LocalFederation federation = new();

    private static Protection Noise => new() { Noise = new() { Clip = 1, Multiplier = 10, IsLocal = true } };

    private string Folder => Path.Combine(federation.Folder, "device-0");

    public void Dispose() => federation.Dispose();

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_device_refuses_before_it_enrols_and_finishes_with_the_advised_limit()
    {
        await using FederatedServer server = await FederatedServer.StartAsync(Line(), SquaredError, Options(rounds: 4));
        FederatedClientOptions device = federation.DeviceOptions(server, 0);

        var error = await Assert.ThrowsAsync<FederatedException>(() => TrainAsync(Limit(device, 1.3), 4, 1));

        Assert.Contains("--target-epsilon 1.3", await federation.LoggedAsync("clinic A"));
        Assert.Null(DeviceState.Peek(Folder)!.Client);
        double advised = ReadOption(error, "--max-epsilon");
        Assert.InRange(advised, ExactCost(rounds: 4), 1.15 * ExactCost(rounds: 4));
        await Task.WhenAll(TrainAsync(Limit(device, advised), 4, 1), RoundsOfAsync(server));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_running_device_refuses_the_first_round_after_a_restart_with_more_rounds()
    {
        FederatedServerOptions options = Options(rounds: 2) with { RoundInterval = TimeSpan.FromHours(1) };
        Task<float> device;
        await using (FederatedServer first = await FederatedServer.StartAsync(Line(), SquaredError, options))
        {
            device = TrainAsync(Limit(federation.DeviceOptions(first, 0), 1.6), 4, 1);
            await first.RoundsAsync().FirstAsync().AsTask().WaitAsync(LocalFederation.Timeout);
        }

        options = options with { RoundInterval = null };
        await using FederatedServer longer = await FederatedServer.StartAsync(Line(), SquaredError, options with { Rounds = 50 });
        var error = await Assert.ThrowsAsync<FederatedException>(() => device);

        // Three rounds cost 1.5, and four 1.7.
        Assert.Equal(3, ReadOption(error, "--rounds"));
        Assert.Contains("--rounds 3", await federation.LoggedAsync("has left"));
        Assert.Equal(4, PrivacyAccount.Load(Path.Combine(Folder, "privacy.json")).Spent.Sum(static release => release.Steps));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_plan_ends_where_the_coordinators_budget_does()
    {
        FederatedServerOptions options = Options(rounds: 50, budget: 1.6);
        await using FederatedServer server = await FederatedServer.StartAsync(Line(), SquaredError, options);

        Task<float> device = TrainAsync(Limit(federation.DeviceOptions(server, 0), 1.6), 4, 1);

        Assert.Equal(3, (await RoundsOfAsync(server)).Length);
        await device;
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_restart_with_fewer_rounds_counts_the_open_round_and_waits_for_the_device()
    {
        FederatedServerOptions options = Options(rounds: 5);
        using var hasBegun = new SemaphoreSlim(0);
        using var mayStop = new ManualResetEventSlim();
        int steps = 0;
        Task<float> device;
        await using (FederatedServer first = await FederatedServer.StartAsync(Line(), SquaredError, options))
        {
            device = TrainAsync(federation.DeviceOptions(first, 0), 4, 1, StallInSecondRound);
            Assert.True(await hasBegun.WaitAsync(LocalFederation.Timeout));
        }

        mayStop.Set();
        await Assert.ThrowsAsync<OperationCanceledException>(() => device);
        await using FederatedServer shorter = await FederatedServer.StartAsync(Line(), SquaredError, options with { Rounds = 1 });
        Task<RoundRecord[]> ending = RoundsOfAsync(shorter);
        await federation.LoggedAsync("waiting for client 0");
        float weight = await TrainAsync(federation.DeviceOptions(shorter, 0), 4, 1);
        RoundRecord[] rounds = await ending;

        Assert.Equal(WeightOf(shorter.Model), weight);
        Assert.InRange(rounds[^1].Round.Privacy!.Epsilon, ExactCost(rounds: 2), 1.15 * ExactCost(rounds: 2));
        Assert.Equal(2, RoundLedger.Verify(Path.Combine(shorter.Folder, RoundLedger.FileName), out _).Count);

        void StallInSecondRound()
        {
            if (++steps == 1) return;
            hasBegun.Release();
            mayStop.Wait(LocalFederation.Timeout);
            throw new OperationCanceledException();
        }
    }

    [Fact]
    public void A_false_plan_does_not_get_past_the_check_of_each_message()
    {
        var cheap = new PrivacyPlan { Round = new() { Noise = new() { Clip = 1, Multiplier = 1000, IsLocal = true } }, LastRound = 50 };

        int answered = Enumerable.Range(1, 50).TakeWhile(round => Answer(1.6, round, cheap) is null).Count();

        Assert.Equal(3, answered);
    }

    [Fact]
    public void A_sampled_device_sets_aside_more_than_its_expected_rounds_and_is_checked_once()
    {
        // Of 100 rounds that each select a tenth, more than 20 select a device with a probability of 0.0008, and more than 19 with 0.002.
        var plan = new PrivacyPlan { Round = Noise, LastRound = 101, SelectionRate = 0.1 };

        FederatedException error = Answer(1.1 * ExactCost(rounds: 11), round: 1, plan)!;

        Assert.Contains("up to 21 of the remaining 101 rounds", error.Message);
        double limit = ReadOption(error, "--max-epsilon");
        Assert.All(Enumerable.Range(1, 21), round => Assert.Null(Answer(limit, round, plan)));
        Assert.NotNull(Answer(limit, round: 22, plan));
    }

    [Fact]
    public void The_statistics_are_refused_for_the_cost_or_the_noise_of_the_rounds()
    {
        var plan = new PrivacyPlan { Query = Noise, Queries = 2, Round = Noise, LastRound = 2 };
        Assert.NotNull(Answer(1.6, round: -1, plan));

        plan.Round = new() { Noise = new() { Clip = 1, Multiplier = 5, IsLocal = true } };
        using var state = new DeviceState(Folder);
        var guard = new PolicyGuard(DeviceOptions(new() { MinimumNoiseMultiplier = 8, MaximumEpsilon = 100 }), state);
        Assert.Throws<FederatedException>(() => guard.Check(new() { Round = -1, Protection = Noise }, plan));
        Assert.Equal(0, guard.Epsilon);
    }

    [Fact]
    public void An_early_score_leaves_enough_for_the_later_rounds()
    {
        var plan = new PrivacyPlan { Round = Noise, LastRound = 3 };
        Assert.Null(Answer(1.6, round: 1, plan));
        plan.CompletedRounds = 1;

        Assert.NotNull(Answer(1.6, ScoringMember.FirstQuery, plan));
        Assert.Null(Answer(1.6, round: 2, plan));
        Assert.Null(Answer(1.6, round: 3, plan));
    }

    [Fact]
    public void A_second_run_is_advised_the_budget_that_is_left()
    {
        var plan = new PrivacyPlan { Round = Noise, LastRound = 3, Delta = 1e-5 };
        for (int round = 1; round <= 3; round++) Assert.Null(Answer(2, round, plan));

        FederatedException error = Answer(2, round: 1, plan, run: 1)!;

        // Five rounds cost 1.9 and six 2.1, so the budget is that of two to three rounds.
        Assert.InRange(ReadOption(error, "--target-epsilon"), ExactCost(rounds: 2), ExactCost(rounds: 3));
    }

    private static double ExactCost(int rounds) => ExactGaussian.Epsilon(Math.Sqrt(rounds) * 0.2);

    private static FederatedClientOptions Limit(FederatedClientOptions device, double epsilon) =>
        device with { Policy = new() { MaximumEpsilon = epsilon } };

    private static double ReadOption(FederatedException error, string name) =>
        double.Parse(Regex.Match(error.Message, $"{name} ([0-9.]+)").Groups[1].Value, CultureInfo.InvariantCulture);

    private FederatedServerOptions Options(int rounds, double budget = double.PositiveInfinity) =>
        federation.Options(rounds, clients: 1) with
        {
            CreatePrivacy = () => new ClientPrivacy(10, 1e-5) { IsLocal = true, Clip = 0.01, Budget = budget },
        };

    private FederatedClientOptions DeviceOptions(DevicePolicy policy) =>
        new() { Server = new Uri("https://127.0.0.1:1"), TokenFile = "", StateDirectory = Folder, Policy = policy };

    // Each call is a new process on the same state.
    private FederatedException? Answer(double limit, int round, PrivacyPlan plan, int run = 0)
    {
        using var state = new DeviceState(Folder);
        var guard = new PolicyGuard(DeviceOptions(new() { MaximumEpsilon = limit }) with { Run = run }, state);
        return (FederatedException?)Record.Exception(() => guard.Charge(guard.Check(new() { Round = round, Protection = Noise }, plan)));
    }
}
