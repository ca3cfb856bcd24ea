using System.Text.Json;
using Skein.Core.Numerics;
using Skein.Data;
using Skein.Data.Schemas;
using Skein.Edge;
using Skein.Export;
using Skein.Federated.Privacy;
using Skein.Jobs.Results.Outcome;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>A table's federation takes the recipe that suits its clients and its noise, shows it, and keeps it.</summary>
[Trait("Tier", "Full")]
public sealed class FederatedPlanTests : IDisposable
{
    private const int DeviceRows = 12;

    private static readonly DataSchema Schema = new()
    {
        Target = new("alert", ColumnType.Category) { Values = ["no", "yes"] },
        Columns =
        [
            new("pulse", ColumnType.Number) { Minimum = 0, Maximum = 1 },
            new("pace", ColumnType.Number) { Minimum = 0, Maximum = 1 },
        ],
    };

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData(null, "mlp", "fedadam")]
    [InlineData(PrivacyScope.Clients, "linear", "fednorm")]
    [InlineData(PrivacyScope.Samples, "linear", "fedavg")]
    public async Task Small_devices_get_the_recipe_of_their_privacy_scope(PrivacyScope? scope, string model, string strategy)
    {
        FederatedResult result = await (CreateSampledFleet(scope) with { Rounds = 2 }).RunAsync();

        Assert.Equal((model, strategy), (result.Summary.Model, result.Summary.Strategy));
        Assert.Equal("sgd", JsonElement.Parse(result.Json).GetProperty("training_plan").GetProperty("optimizer").GetString());
    }

    [Theory]
    [Trait("Duration", "Long")]
    [InlineData(null)]
    [InlineData(PrivacyScope.Clients)]
    [InlineData(PrivacyScope.Samples)]
    public async Task Small_devices_learn_a_rare_class_by_default(PrivacyScope? scope)
    {
        FederatedResult result = await CreateSampledFleet(scope).RunAsync();

        Assert.InRange(result.Summary.TestMetrics!["auc"], 0.97, 1);
    }

    [Fact]
    public async Task An_option_of_the_classic_recipe_selects_it_with_a_warning()
    {
        TrainSummary run = (await (CreateFleet(devices: 20) with { Rounds = 1, LocalEpochs = 3 }).RunAsync()).Summary;

        Assert.Equal(("adam", 3, "fedavg"), (run.TrainingPlan!.Optimizer, run.TrainingPlan.Epochs, run.TrainingPlan.Strategy));
        Assert.Contains("without LocalEpochs", Assert.Single(run.Notices, static notice => notice.Code == "small-devices").Text);
    }

    [Theory]
    [InlineData(PrivacyScope.Clients, null, "linear")]
    [InlineData(PrivacyScope.Samples, null, "linear")]
    [InlineData(PrivacyScope.Clients, "defaults=released", "mlp")]
    public async Task An_optimizer_keeps_the_default_model_of_a_private_run(PrivacyScope scope, string? stored, string model)
    {
        SimulationJob job = CreateSampledFleet(scope) with { Rounds = 1, Optimizer = "adam" };

        TrainSummary run = (await (job with { Spec = job.Spec with { Resolved = stored } }).RunAsync()).Summary;

        Assert.Equal((model, "adam"), (run.Model, run.TrainingPlan!.Optimizer));
    }

    [Fact]
    public async Task A_learning_rate_alone_is_that_of_the_server_of_small_devices()
    {
        SimulationJob job = CreateFleet(devices: 20) with { Rounds = 2 };

        TrainSummary ofRate = (await (job with { LearningRate = 0.003 }).RunAsync()).Summary;

        TrainSummary ofStrategy = (await (job with { Strategy = "fedadam:0.003" }).RunAsync()).Summary;
        Assert.Equal(("sgd", "fedadam:0.003"), (ofRate.TrainingPlan!.Optimizer, ofRate.TrainingPlan.Strategy));
        Assert.Equal(ofStrategy.ParameterChecksum, ofRate.ParameterChecksum);
    }

    [Fact]
    public async Task A_learning_rate_alone_keeps_the_recipe_of_private_samples()
    {
        SimulationJob job = CreateSampledFleet(PrivacyScope.Samples) with { Rounds = 1 };
        TrainingPlan usual = (await job.RunAsync()).Summary.TrainingPlan!;

        TrainingPlan plan = (await (job with { LearningRate = 0.003 }).RunAsync()).Summary.TrainingPlan!;

        Assert.Equal((usual.Optimizer, usual.BatchSize, usual.Epochs), (plan.Optimizer, plan.BatchSize, plan.Epochs));
        Assert.Equal(0.003, plan.LearningRate);
    }

    [Fact]
    public async Task Private_rows_do_not_change_the_plan()
    {
        SimulationJob small = CreateFleet(devices: 20) with
        {
            Rounds = 1,
            Privacy = new() { Scope = PrivacyScope.Clients, TargetEpsilon = 3 },
        };

        Assert.Equal(await PlanAsync(small), await PlanAsync(small with { Data = WriteRows(seed: 3, 2000) }));

        static async Task<string> PlanAsync(SimulationJob job) => JsonSerializer.Serialize((await job.RunAsync()).Summary.TrainingPlan);
    }

    [Theory]
    [InlineData("defaults=released")]
    [InlineData("federation-for=0d4fc4a7,aggregation=fedavg,model=mlp")]
    public async Task A_run_of_a_release_keeps_the_classic_recipe(string stored)
    {
        SimulationJob job = CreateFleet(devices: 20) with { Rounds = 1 };

        TrainSummary repeated = (await (job with { Spec = job.Spec with { Resolved = stored } }).RunAsync()).Summary;

        TrainSummary classic = (await (job with { Optimizer = "adam" }).RunAsync()).Summary;
        Assert.Equal(classic.ParameterChecksum, repeated.ParameterChecksum);
    }

    [Fact]
    [Trait("Platform", "x64")]
    public async Task A_restarted_coordinator_keeps_the_recipe_for_edge_and_torch_devices()
    {
        var job = new CoordinatorJob { Schema = Schema, Model = "linear", Rounds = 8, CreateTrainingPackage = TrainingGraph.CreatePackage };
        await federation.StopAsync(await federation.StartAsync(job with { Privacy = new() { DeviceSamples = DeviceRows } }));
        Task<FederatedResult> server = await federation.StartAsync(job);
        string rows = WriteRows(seed: 3, 4 * DeviceRows);
        using var edge = new EdgeClient(federation.Device("edge", rows).Options, new() { Data = rows });
        DeviceJob site = federation.Device("site", WriteRows(seed: 4, DeviceRows)) with { TestData = WriteRows(seed: 2, 400) };

        await foreach (Task party in Task.WhenEach((Task)edge.RunAsync(), site.RunAsync(), server)) await party;

        TrainSummary run = (await server).Summary;
        Assert.Equal(("fednorm", 2 * 8L), (run.Strategy, run.Steps));
        Assert.InRange(run.TestMetrics!["auc"], 0.9, 1);
    }

    [Fact]
    public async Task A_private_fleet_learns_although_most_devices_are_absent()
    {
        SimulationJob job = CreateFleet(devices: 100) with
        {
            Privacy = new() { Scope = PrivacyScope.Clients, NoiseMultiplier = 0.2, NoiseSeed = 1 },
        };

        TrainSummary all = (await job.RunAsync()).Summary;
        TrainSummary tenth = (await (job with { Dropout = 0.9 }).RunAsync()).Summary;

        // Both sums are divided by 100, and an untrained model has a loss of 0.69.
        Assert.InRange(all.TestLoss, 0, 0.3);
        Assert.Equal(all.TestLoss, tenth.TestLoss, 0.05);
    }

    [Fact]
    public async Task A_model_that_finds_nothing_says_so()
    {
        SimulationJob job = CreateFleet(devices: 20) with { Model = "linear", Rounds = 2, Threshold = 0.99f };

        TrainSummary run = (await job.RunAsync()).Summary;

        MessageAssert.Names("f1 0.000…Threshold", Assert.Single(run.Notices, static notice => notice.Code == "finds-nothing").Text);
        Assert.All(["dice", "map_50"], metric => Assert.Equal((true, false), (Warns(metric, 0), Warns(metric, 0.2))));

        bool Warns(string metric, double value)
        {
            TrainSummary scored = run with { TestMetrics = new Dictionary<string, double> { [metric] = value }, TestRows = 3 };
            return new OutcomeEvidence(scored, guessing: null).WarnOfNothingFound("") is not null;
        }
    }

    private SimulationJob CreateSampledFleet(PrivacyScope? scope)
    {
        SimulationJob job = CreateFleet(devices: 200) with { Fraction = 0.05 };
        var privacy = new PrivacySettings { Scope = scope, TargetEpsilon = 8, NoiseSeed = 1, DeviceSamples = DeviceRows };
        return scope is null ? job : job with { Privacy = privacy };
    }

    private SimulationJob CreateFleet(int devices) => new()
    {
        Schema = Schema,
        Data = WriteRows(seed: 1, devices * DeviceRows),
        TestData = WriteRows(seed: 2, 400),
        Clients = devices,
        Workers = 1,
        RunDirectory = federation.PathOf("run"),
    };

    // One row in eight is an alert, and a line separates them from the others.
    private string WriteRows(int seed, int count)
    {
        var random = new SplitMix64(seed, 0);
        List<string> lines = ["pulse,pace,alert"];
        for (int row = 0; row < count; row++)
        {
            double pulse = random.NextDouble();
            double pace = random.NextDouble();
            lines.Add($"{pulse:F4},{pace:F4},{(pulse - pace > 0.5 ? "yes" : "no")}");
        }

        return TaskSamples.Lines(federation.PathOf(""), $"rows-{seed}.csv", lines);
    }
}
