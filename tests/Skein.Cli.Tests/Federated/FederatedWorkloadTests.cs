using Microsoft.Extensions.Logging;
using Skein.Edge;
using Skein.Export;
using Skein.Training;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>Federated training uses the members of a custom workload, or names them.</summary>
public sealed class FederatedWorkloadTests : IDisposable
{
    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task A_job_runner_minimizes_a_summed_objective_reports_each_round_and_names_unused_members()
    {
        Workload workload = LinearProblem.Named("summed") with
        {
            Objective = new Objective(static (output, labels) => LossSum.OfMean(LinearProblem.Loss(output, labels), labels.numel())),
            LearningRateSchedule = static (_, _) => 0,
        };
        Workload.Register(workload);
        var spec = new JobSpec { Workload = "summed", Strategy = "federated:fedsgd", Clients = 2, Rounds = LinearProblem.Steps };
        var host = new Host();

        JobResult result = await new JobRunner { Logger = host, Progress = host }
            .RunAsync(spec with { RunDirectory = federation.PathOf("run") });

        // A round of FedSGD is a gradient step on the pooled data.
        LinearProblem.AssertTrained(result.RunDirectory!, workload, "sgd", decay: 0, norm: null);
        Assert.Equal(LinearProblem.Steps, result.Summary!.Rounds);
        Assert.Equal([1, 2, 3, 4, 5, 6], host.Steps);
        Assert.Contains("federated training does not use these settings of summed: LearningRateSchedule", host.Lines);
        Assert.Equal(spec, JobSpec.Load(Path.Combine(result.RunDirectory!, "job.json")) with { Resolved = null });
    }

    [Fact]
    public async Task The_weight_decay_of_adamw_does_not_become_the_penalty_of_sgd()
    {
        Workload workload = LinearProblem.Named("decoupled");
        Workload.Register(workload with { Defaults = workload.Defaults with { Optimizer = "adamw", WeightDecay = 3 } });
        var spec = new JobSpec { Workload = "decoupled", Strategy = "federated:fedsgd", Clients = 2, Rounds = LinearProblem.Steps };
        var host = new Host();

        JobResult result = await new JobRunner { Logger = host }
            .RunAsync(spec with { LearningRate = LinearProblem.Rate, RunDirectory = federation.PathOf("run") });

        LinearProblem.AssertTrained(result.RunDirectory!, workload, "sgd", decay: 0, norm: null);
        Assert.Contains(host.Lines, static line => line.EndsWith("the weight decay of adamw", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("federated")]
    public async Task The_summary_has_the_metrics_of_the_objective_beside_those_of_Evaluate(string strategy)
    {
        Workload.Register(LinearProblem.Named($"measured-{strategy}") with
        {
            Objective = new Objective(static (output, labels) => LossSum.OfMean(LinearProblem.Loss(output, labels), labels.numel())
                .WithMetric("mean_label", () => (labels.sum().item<float>(), labels.numel()))),
            Evaluate = static (_, data) => new Dictionary<string, double> { ["rows"] = data.Test.Count },
        });
        var spec = new JobSpec { Workload = $"measured-{strategy}", Strategy = strategy, Workers = 2, Epochs = 1 };
        if (strategy == "federated") spec = spec with { Clients = 2 };

        JobResult result = await new JobRunner().RunAsync(spec with { RunDirectory = federation.PathOf("run") });

        IReadOnlyDictionary<string, double> metrics = TrainSummary.Read(result.RunDirectory!)!.WorkloadMetrics!;
        Assert.Equal((2, 4.0, 2.75), (metrics.Count, metrics["rows"], metrics["mean_label"]));
    }

    [Theory]
    [InlineData("rounds", "--epochs")]
    [InlineData("epochs", "--rounds")]
    public async Task A_flag_overrides_the_rounds_of_a_file_under_their_other_name(string key, string flag)
    {
        Workload.Register(LinearProblem.Named(key));
        string config = federation.PathOf("job.yaml"), run = federation.PathOf("run");
        await File.WriteAllTextAsync(config, $"workload: {key}\nstrategy: federated\nclients: 2\n{key}: 5\n");
        Assert.Equal(0, (await InProcess.RunAsync("train", "--config", config, flag, "2", "--run-dir", run)).ExitCode);
        Assert.Equal(2, TrainSummary.Read(run)!.Rounds);
    }

    [Fact]
    public async Task A_draft_schema_names_an_option_that_does_not_suit_the_data()
    {
        string table = federation.PathOf("rows.csv");
        await File.WriteAllLinesAsync(table, LinearProblem.Table);
        (int code, _, string[] errors) = await InProcess.RunAsync(
            "data", "inspect", table, "--write-schema", federation.PathOf("schema.json"), "--target", "label", "--task", "regression",
            "--image-size", "32");
        Assert.Equal(0, code);
        Assert.Contains($"skein: --image-size has no effect, because {table} holds a table", errors);
    }

    [Theory]
    [InlineData("momentum")]
    [InlineData("adamw")]
    [Trait("Tier", "Full")]
    [Trait("Platform", "x64")]
    public async Task An_edge_device_applies_the_workloads_weight_decay_and_clipping(string optimizer)
    {
        Workload workload = LinearProblem.Named("edge");
        workload = workload with { Defaults = workload.Defaults with { Optimizer = optimizer, WeightDecay = 0.5, MaxGradientNorm = 2 } };
        Task<FederatedResult> server = await federation.StartAsync(new CoordinatorJob
        {
            Workload = workload,
            Optimizer = optimizer,
            MinimumClients = 1,
            Rounds = 1,
            LocalEpochs = LinearProblem.Steps,
            CreateTrainingPackage = TrainingGraph.CreatePackage,
        });
        string table = federation.PathOf("rows.csv");
        await File.WriteAllLinesAsync(table, LinearProblem.Table);
        using var edge = new EdgeClient(federation.Device("edge", table).Options, new() { Data = table });

        await edge.RunAsync().WaitAsync(JobFederation.Timeout);

        LinearProblem.AssertTrained((await server).Summary.RunDirectory, workload, optimizer, decay: 0.5, norm: 2);
    }

    private sealed class Host : ILogger, IProgress<JobProgress>
    {
        public List<string> Lines { get; } = [];

        public List<long> Steps { get; } = [];

        public void Report(JobProgress value) => Steps.Add(value.Step);

        public IDisposable? BeginScope<TState>(TState state) where TState : notnull => null;

        public bool IsEnabled(LogLevel logLevel) => true;

        public void Log<TState>(
            LogLevel logLevel, EventId eventId, TState state, Exception? exception, Func<TState, Exception?, string> formatter) =>
            Lines.Add(formatter(state, exception));
    }
}
