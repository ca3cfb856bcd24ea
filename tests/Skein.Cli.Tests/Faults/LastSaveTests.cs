using Skein.Collectives;
using Skein.Core;
using Skein.Core.Runs;
using Skein.Jobs.Results;
using Skein.Training;
using Skein.Training.Checkpointing;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Faults;

/// <summary>Last saves after a timeout, in a launched program, and after the loss of all workers.</summary>
[Trait("Tier", "Full")]
public sealed class LastSaveTests : IDisposable
{
    private const int FaultStep = 10;

    private static readonly KeyValuePair<string, string> ShortGrace = LauncherGrace.ToVariable(TimeSpan.FromSeconds(1));

    private readonly string run = Directory.CreateTempSubdirectory("skein-last-save-").FullName;

    private JobSpec Job => new() { Workload = CountedProblem.Shared.Name, RunDirectory = run };

    public void Dispose()
    {
        Environment.SetEnvironmentVariable(ShortGrace.Key, null);
        Directory.Delete(run, recursive: true);
    }

    [Fact]
    public async Task An_elastic_job_that_loses_all_workers_counts_the_lost_steps()
    {
        await using var cluster = new ThreadCluster(Job with { Elastic = "1:2" }, workers: 1);
        cluster.Stepped = (process, step) =>
        {
            if (process == 0 && step == FaultStep) cluster.Kill(process);
        };
        await cluster.RunAsync();

        Assert.Null(await cluster.EndOfAsync(cluster.Join()));

        Assert.Equal(FaultStep, TrainSummary.Read(run)!.StepsLost);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_finished_fit_is_saved_after_an_error_unless_it_has_diverged(bool hasDiverged)
    {
        Exception error = hasDiverged ? new DivergenceException("test loss NaN") : new InvalidOperationException("cannot score");
        await using var cluster = new ThreadCluster(Job with { MaxSteps = FaultStep }, workers: 1);
        cluster.Entering = (_, phase) =>
        {
            if (phase == JobPhase.Score) throw error;
        };

        Assert.Same(error, Assert.Single(await cluster.RunAsync()));

        long[] expected = hasDiverged ? [] : [FaultStep];
        Assert.Equal(expected, Checkpoint.Steps(new FolderStorage(Path.Combine(run, RunFiles.CheckpointFolder))));
    }

    [Fact]
    public async Task A_timeout_in_a_synchronization_saves_the_round_for_a_resume_to_repeat()
    {
        JobSpec job = Job with { Strategy = "local-sgd", LocalSteps = 4 };
        await using var cluster = new ThreadCluster(job, workers: 2, timeout: TimeSpan.FromSeconds(8));
        cluster.Stepped = (process, step) =>
        {
            if (step != FaultStep) return;
            cluster.Freeze(process);
            cluster.Kill(process);
        };

        Assert.IsType<CollectiveTimeoutException>((await cluster.RunAsync())[1]);

        Assert.Equal(8, Checkpoint.Open(new FolderStorage(Path.Combine(run, RunFiles.CheckpointFolder))).Index.Step);
    }

    [Fact]
    public async Task A_launched_trainer_saves_beside_a_frozen_peer()
    {
        Environment.SetEnvironmentVariable(ShortGrace.Key, ShortGrace.Value);
        Workload problem = LinearProblem.Named("frozen");
        using WorkloadData data = await problem.LoadDataAsync(TestContext.Current.CancellationToken);
        using var signal = new CancellationTokenSource();
        ProcessGroup[] groups = await ProcessGroup.CreateInProcessAsync(2, new() { Timeout = TimeSpan.FromHours(1) });

        Task<Exception?> healthy = TrainAsync(groups[0], Terminate, signal.Token);
        Exception? frozen = await TrainAsync(groups[1], Freeze, CancellationToken.None);

        Assert.IsType<PeerLostException>(frozen);
        Assert.Equal(FaultStep, Assert.IsType<TrainingCanceledException>(await healthy).SavedStep);
        Assert.Empty(Checkpoint.Open(new FolderStorage(run), FaultStep).Verify());

        void Freeze(Trainer _) => Assert.True(SpinWait.SpinUntil(() => healthy.IsCompleted, TimeSpan.FromMinutes(1)));

        void Terminate(Trainer trainer)
        {
            trainer.RequestCheckpoint();
            signal.Cancel();
        }

        async Task<Exception?> TrainAsync(ProcessGroup group, Action<Trainer> strike, CancellationToken cancellationToken)
        {
            await using ProcessGroup owned = group;
            using nn.Module<Tensor, Tensor> model = problem.CreateModel("linear", seed: 0);
            using var strategy = new DataParallel(group);
            Trainer trainer = null!;
            trainer = new Trainer(model, static parameters => optim.SGD(parameters, LinearProblem.Rate), LinearProblem.Loss)
            {
                Strategy = strategy,
                BatchSize = LinearProblem.Rows,
                Checkpoints = new(run),
                StepCompleted = step =>
                {
                    if (step.Step == FaultStep) strike(trainer);
                },
            };
            return await Record.ExceptionAsync(() => trainer.FitAsync(data.Train, 2 * FaultStep, cancellationToken));
        }
    }
}
