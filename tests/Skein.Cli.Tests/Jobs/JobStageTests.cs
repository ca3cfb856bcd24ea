using System.Collections.Concurrent;
using System.Reflection;
using Skein.Hosting.Launching;
using Skein.Jobs.Resolving;
using Skein.Jobs.Results;
using Skein.Jobs.Workers;
using Skein.Training.Telemetry;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

/// <summary>A job's type says what is known about it, and each stage does its work once.</summary>
public sealed class JobStageTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-stages-").FullName;

    private JobSpec Job => field ??=
        new() { Workload = TaskSamples.Table(folder), Target = "label", MaxSteps = 2, RunDirectory = Path.Combine(folder, "run") };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void Only_a_prepared_job_has_data_or_a_plan()
    {
        Type[] known = [.. typeof(ValidatedJob).GetProperties().Select(static property => property.PropertyType)];
        PropertyInfo data = typeof(PreparedJob).GetProperty(nameof(PreparedJob.Data))!;

        Assert.Empty(known.Intersect([typeof(TaskData), typeof(TrainingPlan)]));
        Assert.Equal(NullabilityState.NotNull, new NullabilityInfoContext().Create(data).ReadState);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task No_value_can_be_resolved_once_the_fit_has_begun()
    {
        ValidatedJob job = JobResolver.ValidateToRun(Job);
        Exception? late = null;
        job.Context.Phases.Entering = phase =>
        {
            if (phase == JobPhase.Score) late = Record.Exception(() => job.Resolved.Record("late", "1"));
        };
        using var interruption = new Interruption();

        await TrainWorker.RunAsync(WorkerData.Prepare(job), interruption);

        Assert.IsType<InvalidOperationException>(late);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_resume_parses_its_strategy_twice_and_searches_three_times_at_most()
    {
        JobSpec job = Job with { CheckpointEvery = 1 };
        await NewTaskTests.TrainAsync(job);
        ConcurrentBag<string> work = [];
        RepeatedWork.Listener.Value = work.Add;

        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { MaxSteps = 3, Resume = true });

        Assert.Equal(2, resumed.ResumedFromStep);
        Assert.InRange(work.Count(static name => name == RepeatedWork.StrategyParse), 1, 2);
        Assert.InRange(work.Count(static name => name == RepeatedWork.CheckpointSearch), 1, 3);
    }
}
