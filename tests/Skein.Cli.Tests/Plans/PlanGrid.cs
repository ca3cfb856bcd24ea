using Skein.Jobs.Resolving;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trained;

namespace Skein.Cli.Tests;

/// <summary>The default plan of every network's task, at every size. Nothing is trained.</summary>
internal static class PlanGrid
{
    private static readonly long[] Samples = [1_000, 100_000, 10_000_000, 1_000_000_000];
    private static readonly double[] Parameters = [1e5, 1e8, 1e10];

    /// <summary>Resolves the jobs.</summary>
    /// <param name="folder">An empty folder for their data.</param>
    public static IEnumerable<PreparedJob> List(string folder) => ListNetworks(folder).SelectMany(ListSizes);

    private static IEnumerable<PreparedJob> ListSizes(PreparedJob job)
    {
        if (job.Task is NamedTask) return [job];
        return
            from parameters in Parameters
            from samples in Samples
            select job.WithSize(job.Size with { Samples = samples, Parameters = parameters, TokensPerSample = 1024 });
    }

    private static void AddThirdClass(string images)
    {
        string third = Directory.CreateDirectory(Path.Combine(images, "third")).FullName;
        foreach (string file in Directory.GetFiles(Path.Combine(images, "red"))[..7])
        {
            File.Move(file, Path.Combine(third, Path.GetFileName(file)));
        }
    }

    private static IEnumerable<PreparedJob> ListNetworks(string folder)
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
