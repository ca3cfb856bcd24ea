using System.Text.Json.Nodes;
using Skein.Core.Runs;
using Skein.Training.Recording;
using Skein.Workloads;
using Skein.Workloads.Trees;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Grows the trees of a validated simulation, and writes its run directory. It owns none of its arguments.</summary>
internal sealed class TreeSimulation(SimulationJob job, SchemaTask task, SimulationData data)
{
    // Every site finds all splits by itself, so further clients share a thread. The sums are the same.
    private const int MostThreads = 16;

    public async Task<FederatedResult> RunAsync(RunClaim claim, CancellationToken cancellationToken)
    {
        if (data.Samples.Train.Count < TreeFederation.FewestRows) throw new UsageException("trees need two or more training rows");
        LightGbm.Load();
        using var model = (TreeModel)data.CreateModel(job.Seed);
        using RunDirectory directory = claim.Begin();
        JsonObject configuration = RunJson.ConfigurationOf(new
        {
            Workload = task.Name,
            task.Model,
            job.Partition,
            Clients = data.Clients.Count,
            job.Trees,
            job.TreeOptions,
            job.Seed,
            job.Workers,
            Protection = job.Privacy,
        });
        RunResults.WriteConfiguration(directory.Writer, configuration);
        job.Specification?.Save(Path.Combine(directory.FullPath, RunFiles.Job));
        using var results = new PublishedResults(directory, configuration);
        using var rounds = new TreeResults(job, task, model, directory, results);
        await GrowAsync(rounds, cancellationToken);
        TrainSummary summary = rounds.Summarize() with { ClientIds = rounds.Rounds[^1].Members };
        using (no_grad()) summary = data.AddMetrics(summary, model);
        ModelDescription description = data.Describe(isPrivate: false);
        summary = summary with { Task = description.Task, ModelDirectory = results.WriteModel(description, model) };
        if (job.Compare) summary = await ClientComparisons.AddAsync(summary, task, data, description, model, cancellationToken);
        return results.Finish(privacy: null, summary);
    }

    private Task GrowAsync(TreeResults rounds, CancellationToken cancellationToken)
    {
        int count = Math.Clamp(data.Clients.Count(static rows => rows.Count >= TreeFederation.FewestRows), 1, MostThreads);
        int[] clients = [.. Enumerable.Range(0, data.Clients.Count)];
        IReadOnlyList<int>[] largestFirst = [.. data.Clients.OrderByDescending(static rows => rows.Count)];
        TreeSettings settings = TreeFederation.SettingsOf(task, $"num_threads={Math.Clamp(job.Workers / count, 1, get_num_threads())}");
        var threads = new ThreadSites(count, job.Workers);
        return threads.RunAsync(Grow, cancellationToken);

        void Grow(int site, SiteSums sums)
        {
            using var own = (TreeModel)data.CreateModel(job.Seed);
            TreeRows training = new(data.Samples.Train, [.. ShareOf(largestFirst).SelectMany(static rows => rows)]);
            TreeRows stopping = new(data.Validation ?? training.Data, [.. ShareOf(Enumerable.Range(0, data.Validation?.Count ?? 0))]);
            foreach (SharedRound round in SharedRound.Grow(own, training, stopping, settings, sums, earlier: []))
            {
                if (site > 0) continue;
                ((long trips, long bytes), threads.Traffic) = (threads.Traffic, default);
                // A real site would also send the round to be stored.
                rounds.Add(round, clients, trips + 1, bytes + TreeFederation.Serialize(new(round)).Length, bytes);
            }

            IEnumerable<T> ShareOf<T>(IEnumerable<T> all) => all.Where((_, place) => place % count == site);
        }
    }
}
