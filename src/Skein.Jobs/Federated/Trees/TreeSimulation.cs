using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Results;
using Skein.Training.Data;

namespace Skein.Jobs.Federated.Trees;

/// <summary>Grows the trees of a validated simulation. It owns none of its arguments.</summary>
/// <remarks>The simulation counts the traffic of real sites, but does not mask the histograms, because masks change no sum.</remarks>
internal sealed class TreeSimulation(SimulationJob job, FederatedTask task, SimulationData data)
{
    // Every site finds all splits by itself, so further clients share a thread. The sums are the same.
    private const int MaxThreads = 16;

    private readonly IFederatedLearner learner = task.Learner!;

    public async Task<FederatedResult> RunAsync(RunClaim claim, CancellationToken cancellationToken)
    {
        if (data.Samples.Train.Count < learner.FewestRows) throw new UsageException($"trees need {learner.FewestRows} training rows");
        learner.Load();
        using var run = FederatedRun.BeginSimulation(job, claim, new
        {
            Workload = task.Name,
            task.Model,
            job.Partition,
            Clients = data.Clients.Count,
            job.Trees,
            job.TreeOptions,
            job.Refit,
            job.Seed,
            job.Workers,
            Protection = job.Privacy,
        });
        using var rounds = new TreeResults(job, task, () => data.CreateModel(job.Seed), run);
        await GrowAsync(new(learner, data.Samples.Train, data.Clients, data.Validation, data.Groups.Train), rounds, cancellationToken);
        if (data.All is { } all)
        {
            await GrowAsync(new(rounds.BeginRefit(), all, data.RefitClients, null, data.Groups.All), rounds, cancellationToken);
        }

        TrainSummary summary = rounds.Summarize(job.Refit) with { ClientIds = rounds.Rounds[^1].Members };
        FederatedOutcome scored = data.Score(summary, rounds.Model, privacy: null);
        nn.Module model = rounds.Refitted ?? rounds.Model;
        return await run.ConcludeAsync(scored with
        {
            Model = model,
            Description = learner.RemoveUnusedValues(scored.Description, model),
            AfterSaving = job.Compare ? saved => data.CompareAsync(saved, rounds.Model, cancellationToken) : null,
        });
    }

    private Task GrowAsync(Phase phase, TreeResults rounds, CancellationToken cancellationToken)
    {
        int count = Math.Clamp(phase.Clients.Count(rows => rows.Count >= learner.FewestRows), 1, MaxThreads);
        int[] clients = [.. Enumerable.Range(0, data.Clients.Count)];
        IReadOnlyList<int>[] largestFirst = [.. phase.Clients.OrderByDescending(static rows => rows.Count)];
        var threads = new ThreadSites(count, job.Workers);
        return threads.RunAsync(Grow, cancellationToken);

        void Grow(int site, Action<Memory<long>> sum)
        {
            using nn.Module model = data.CreateModel(job.Seed);
            var own = new LearnerSite(phase.Train, phase.Validation, sum)
            {
                TrainRows = [.. ShareOf(largestFirst).SelectMany(static rows => rows)],
                ValidationRows = [.. ShareOf(Enumerable.Range(0, phase.Validation?.Count ?? 0))],
                Groups = phase.Groups,
                MinimumGroups = task.CountsGroups ? job.Schema!.MinimumCount : null,
                Threads = Math.Clamp(job.Workers / count, 1, get_num_threads()),
            };
            foreach (LearnerRound round in phase.Learner.Fit(model, own, []))
            {
                if (site > 0) continue;
                ((long trips, long bytes), threads.Traffic) = (threads.Traffic, default);
                // A real site would also send the round to be stored.
                rounds.Add(round, clients, trips + 1, bytes + TreeFederation.Serialize(new(round)).Length, bytes);
            }

            IEnumerable<T> ShareOf<T>(IEnumerable<T> all) => all.Where((_, place) => place % count == site);
        }
    }

    private sealed record Phase(
        IFederatedLearner Learner, InMemoryDataset Train, IReadOnlyList<IReadOnlyList<int>> Clients, InMemoryDataset? Validation,
        int[]? Groups);
}
