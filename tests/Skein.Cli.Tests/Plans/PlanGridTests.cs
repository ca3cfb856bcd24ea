using System.Globalization;
using Skein.TestKit;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

/// <summary>Every network's task has a plan at every size and on any number of workers. Nothing is trained.</summary>
[Trait("Tier", "Full")]
public sealed class PlanGridTests : IDisposable
{
    private static readonly long[] Samples = [1_000, 100_000, 10_000_000, 1_000_000_000];
    private static readonly double[] Parameters = [1e5, 1e8, 1e10];
    private static readonly int[] Workers = [1, 2, 5, 9, 13, 32, 64, 256];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-plans-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void The_manual_lists_the_plan_of_every_task_and_size()
    {
        string[] manual = File.ReadAllLines(Repository.PathOf("docs/reference/recipes.md"));

        string[] rows = [.. ListNetworks().SelectMany(ListSizes).Select(FormatRow).Distinct()];

        string[] listed = [.. manual.Where(static line => line.StartsWith("| `", StringComparison.Ordinal) && line.Count('|') == 11)];
        Assert.True(rows.Order().SequenceEqual(listed.Order()), $"recipes.md must have these rows:\n{string.Join('\n', rows)}");
        Assert.All(ReleasedRecipes.ClassicOptions, option => Assert.Contains($"`{option}`", string.Concat(manual)));
    }

    [Fact]
    public void The_workers_change_no_default_plan_and_the_advised_batch_gives_each_several_samples() =>
        Assert.All(ListNetworks().SelectMany(ListSizes), static alone =>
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
    public void A_value_of_the_plan_leaves_it_unchanged_as_an_option_or_else_a_note_names_Muon() =>
        Assert.All(ListNetworks().SelectMany(ListSizes), static usual =>
        {
            foreach ((string option, object? value) in ListValues(usual.Plan).Where(static pair => pair.Value is not null))
            {
                JobSpec given = usual.Spec.With(option, Convert.ToString(value, CultureInfo.InvariantCulture)!);
                PreparedJob job = (usual with { Spec = JobResolver.Validate(given, worldSize: 5).Spec }).WithSize(usual.Workload.Size);
                if (usual.Plan.Optimizer == "muon" && option is "--learning-rate" or "--warmup-steps")
                {
                    MessageAssert.Names($"{job.Plan.Optimizer}…{option}…--optimizer muon", Assert.Single(PlanNotices.List(job)).Text);
                    job = (usual with { Spec = given with { Optimizer = "muon" } }).WithSize(usual.Workload.Size);
                }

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

    private static IEnumerable<PreparedJob> ListSizes(PreparedJob job)
    {
        if (job.Task is NamedTask) return [job];
        return
            from parameters in Parameters
            from samples in Samples
            select job.WithSize(job.Size with { Samples = samples, Parameters = parameters, TokensPerSample = 1024 });
    }

    private static string FormatRow(PreparedJob job)
    {
        TrainingPlan plan = job.Plan;
        string model = Path.IsPathRooted(job.Model) ? $"a tiny {Path.GetFileName(job.Model)}" : $"`{job.Model}`";
        if (job.Task.Traits.Options.Contains("--model-size")) model += $", {job.Size.Parameters / 1e6:#,0.#}M";
        return $"| `{job.Task.Name}` | {model} | {job.Size.Samples:N0} | {plan.Optimizer} | {plan.LearningRate:0.0####} | "
            + $"{plan.WarmupSteps:N0} | {plan.LrDecay} | {plan.BatchSize:N0} | {plan.Epochs} | {plan.Steps:N0} |";
    }

    private static void AddThirdClass(string images)
    {
        string third = Directory.CreateDirectory(Path.Combine(images, "third")).FullName;
        foreach (string file in Directory.GetFiles(Path.Combine(images, "red"))[..7])
        {
            File.Move(file, Path.Combine(third, Path.GetFileName(file)));
        }
    }

    private IEnumerable<PreparedJob> ListNetworks()
    {
        yield return Planned.Resolve(new() { Workload = "fashion-mnist", Strategy = "ddp" });
        yield return Planned.Resolve(new() { Workload = "fashion-mnist", Model = "mlp", Strategy = "ddp" });
        foreach (LearningTask task in TaskRegistry.All.Where(static task => task.Traits.Learner is null))
        {
            // Other tests register tasks of their own.
            if (task.GetType().Assembly != typeof(LearningTask).Assembly) continue;
            TaskSample sample = TaskSamples.All[task.GetType().Name];
            string data = sample.Write(Directory.CreateDirectory(Path.Combine(folder, task.GetType().Name)).FullName);
            if (task.Name == "images") AddThirdClass(data);
            yield return Planned.Resolve(sample.Job with { Workload = data, BatchSize = null, Strategy = "ddp" });
        }
    }
}
