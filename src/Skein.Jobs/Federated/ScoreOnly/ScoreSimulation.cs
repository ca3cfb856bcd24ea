using System.Diagnostics;
using Skein.Data.Prediction;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Results;
using Skein.Training.Data;

namespace Skein.Jobs.Federated.ScoreOnly;

/// <summary>Scores a model on the rows of a simulation, and on those of each client. It writes no model.</summary>
/// <remarks>
/// It does not mask the clients' sums, because masks change no total.
/// <para>
/// It scores <c>--test-data</c>, or else a named test or validation split, or else all rows. <c>shared_metrics</c> has each client's score.
/// It leaves out the rows that the model's run shows to be trained on, and warns <c>already-trained</c> if the run cannot tell.
/// </para>
/// </remarks>
internal sealed class ScoreSimulation(SimulationJob job, ScoreRequest request, ClientSplit split)
{
    private const int FewestSecureClients = 3;

    /// <exception cref="UsageException">The model or the data is bad.</exception>
    public FederatedResult Run(RunClaim claim, CancellationToken cancellationToken)
    {
        var clock = Stopwatch.StartNew();
        var task = SchemaFederation.Of(job);
        using var model = new ScoringModel(task, request.Model);
        var sources = new SiteSources(task, OwnFiles.Find(job.Data!, job.TestData), job.TableOptions, task.Rules)
        {
            SourceColumn = split.Column,
        };
        PartyFile file = sources.ChooseScored(new(task.Schema.Target.Name) { Group = job.GroupColumn });
        var all = new Selection(task.Read(file));
        Selection scored = LeaveOutTrained(all, model, file.Path);
        (IReadOnlyList<IReadOnlyList<int>> clients, string[]? names) = Divide(task, scored);
        if (job.Privacy.SecureAggregation && clients.Count < FewestSecureClients)
        {
            throw new UsageException($"--secure-aggregation needs {FewestSecureClients} or more clients, and there are {clients.Count}");
        }

        using InMemoryDataset test = scored.Encode(model.Description);
        using var run = FederatedRun.BeginSimulation(job, claim, new
        {
            model.Description.Architecture.Workload,
            model.Description.Architecture.Model,
            job.Partition,
            Clients = clients.Count,
            job.Rounds,
            job.InitFrom,
            job.Seed,
            Protection = job.Privacy,
        });
        foreach (Notice notice in request.Notices.Concat(TrainedSamples.CheckScored(request.Model, test))) NoticeLog.Raise(notice);
        if (file.Path != job.Data) NoticeLog.Raise(NoticeCode.HeldOutRows, $"only {file.Path} is scored, and no other data of {job.Data}");
        if (all.Rows.Length - scored.Rows.Length is > 0 and var trained)
        {
            NoticeLog.Raise(NoticeCode.HeldOutRows, $"left out {Plural.Count(trained, "row")} that the model was trained on");
        }

        TaskScore score = model.Score(new(test, null, test) { TestBlocks = scored.ListGroupBlocks() });
        IReadOnlyDictionary<string, double>[] ofClients = [.. clients.Select(ScoreClient)];
        return run.Results.Finish(privacy: null, model.Summarize(job, clients.Count, clock.Elapsed, run.FullPath).With(score) with
        {
            ClientIds = [.. Enumerable.Range(0, clients.Count)],
            ClientNames = names,
            SharedMetrics = ofClients,
        });

        IReadOnlyDictionary<string, double> ScoreClient(IReadOnlyList<int> rows)
        {
            cancellationToken.ThrowIfCancellationRequested();
            if (rows.Count == 0) return new Dictionary<string, double>();
            using InMemoryDataset own = test.Subset([.. rows.Select(static row => (long)row)]);
            return model.Score(new(own, null, own)).Metrics;
        }
    }

    private Selection LeaveOutTrained(Selection all, ScoringModel model, string data)
    {
        // A scan is encoded as several samples.
        if (all.Samples.Sizes is not null) return all;
        using InMemoryDataset encoded = all.Encode(model.Description);
        bool[]? areTrained = Usage.OfData(() => TrainedSamples.FindTrained(request.Model, encoded, data));
        return areTrained is null ? all : all with { Rows = [.. all.Rows.Where((_, place) => !areTrained[place])] };
    }

    private (IReadOnlyList<IReadOnlyList<int>> Clients, string[]? Names) Divide(SchemaFederation task, Selection scored)
    {
        if (split.Column is null)
        {
            bool areClasses = task.Classifies;
            long[] classes = Array.ConvertAll(scored.Rows, row => areClasses ? (long)scored.Samples.Targets[row] : 0);
            return (scored.Expand(split.Divide(classes, areClasses)), null);
        }

        IGrouping<string, int>[] sources = [.. scored.BySource().OrderBy(static source => source.Key, StringComparer.Ordinal)];
        return (Array.ConvertAll(sources, static source => source.ToArray()), Array.ConvertAll(sources, static source => source.Key));
    }
}
