using System.Globalization;
using Skein.Jobs.Resolving;
using Skein.Jobs.Resolving.Plan;

namespace Skein.Cli.Tests;

/// <summary>Every network's task has a plan at every size and on any number of workers. Nothing is trained.</summary>
[Trait("Tier", "Full")]
public sealed class PlanGridTests : IDisposable
{
    private static readonly int[] Workers = [1, 2, 5, 9, 13, 32, 64, 256];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-plans-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void The_workers_change_no_default_plan_and_the_advised_batch_gives_each_several_samples() =>
        Assert.All(PlanGrid.List(folder), static alone =>
        {
            foreach (int workers in Workers)
            {
                _ = JobResolver.Validate(alone.Spec, workers);
                PreparedJob job = JobResolver.Resize(alone, workers);
                Assert.Equal(ListValues(alone.Plan), ListValues(job.Plan));

                string[] advice = [.. PlanNotices.List(job).Select(static note => note.Text.Split("--batch-size ")[1].Split(',')[0])];
                Assert.Equal(workers > job.Plan.BatchSize ? 1 : 0, advice.Length);
                if (advice is not [var batch]) continue;
                JobSpec advised = JobResolver.Validate(job.Spec.With("--batch-size", batch), workers).Spec;
                Assert.True((job with { Spec = advised }).WithSize(job.Workload.Size).Plan.BatchSize >= 2 * workers);
            }
        });

    [Fact]
    public void A_value_of_the_plan_leaves_it_unchanged_as_an_option() =>
        Assert.All(PlanGrid.List(folder), static usual =>
        {
            foreach ((string option, object? value) in ListValues(usual.Plan).Where(static pair => pair.Value is not null))
            {
                JobSpec given = usual.Spec.With(option, Convert.ToString(value, CultureInfo.InvariantCulture)!);
                PreparedJob job = (usual with { Spec = JobResolver.Validate(given, worldSize: 5).Spec }).WithSize(usual.Workload.Size);
                Assert.Equal(ListValues(usual.Plan), ListValues(job.Plan));
            }
        });

    private static Dictionary<string, object?> ListValues(TrainingPlan plan) => new()
    {
        ["--optimizer"] = plan.Optimizer,
        ["--learning-rate"] = plan.LearningRate,
        ["--warmup-steps"] = plan.WarmupSteps,
        ["--batch-size"] = plan.BatchSize,
        ["--gradient-accumulation"] = plan.GradientAccumulation,
        ["--epochs"] = plan.Epochs,
        ["--max-steps"] = plan.Steps,
        ["--weight-decay"] = plan.WeightDecay,
        ["--max-gradient-norm"] = plan.MaxGradientNorm,
    };
}
