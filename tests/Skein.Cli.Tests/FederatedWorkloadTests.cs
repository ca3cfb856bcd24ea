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
        Assert.Equal(spec, JobSpec.Load(Path.Combine(result.RunDirectory!, "job.json")));
    }

    [Theory]
    [InlineData("momentum")]
    [InlineData("adamw")]
    [Trait("Tier", "Full")]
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
