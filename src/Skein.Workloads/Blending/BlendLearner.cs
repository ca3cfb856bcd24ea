using Skein.Collectives;
using Skein.Workloads.Scheduling;
using Skein.Workloads.Trees;

namespace Skein.Workloads.Blending;

/// <summary>
/// Adds one candidate's models of all splits in each step, and weighs the candidates so far. Free ranks and threads fit later candidates
/// meanwhile. Like AutoGluon (Erickson et al. 2020), it keeps the folds' models instead of fitting another on all rows.
/// </summary>
internal sealed class BlendLearner : ILearner
{
    private readonly LearnerContext context;
    private readonly ReadingGroup peers;
    private readonly BlendModel blend;
    private readonly TablePreprocessor preprocessor;
    private readonly Candidate[] candidates;
    private readonly TimeBudget budget;
    private readonly BlendSplits splits;
    private readonly BlendFits fits;
    private readonly List<Fitted> fitted = [];
    private readonly List<byte[][]> steps = [];
    private bool? hasTrees;
    private double loss = double.NaN;

    /// <exception cref="InvalidDataException">The saved state is of other data.</exception>
    public BlendLearner(LearnerContext context)
    {
        this.context = context;
        peers = SharedReading.Of(context.Group);
        blend = (BlendModel)context.Model;
        preprocessor = blend.Preprocessor;
        budget = blend.Budget.Take(BlendModel.FittingShare);
        candidates = blend.Recipe!.Candidates;
        TaskOptions options = context.Options;
        splits = new(context.Splits, preprocessor.Width, options.Seed, options.ValidationMetrics, peers, options.Decisions);
        fits = new(context, preprocessor, blend.Recipe, splits);
        try
        {
            if (context.Saved is { } saved) Restore(saved);
            if (!IsFinished) fits.Load(Remaining);
        }
        catch
        {
            Dispose();
            throw;
        }
    }

    public bool IsFinished => steps.Count + blend.Skipped.Count == candidates.Length;

    public string StepName => "candidate";

    public IReadOnlyList<string> Candidates => Array.ConvertAll(candidates, static candidate => candidate.Name);

    public long? PlannedSteps => candidates.Length;

    public long? CheckpointEvery => 1;

    public int? FitWorkers => fits.AreFolds ? 1 : null;

    public bool IsInterrupted { get; private set; }

    private Candidate[] Remaining => candidates[steps.Count..];

    /// <summary>Returns the blend's mean squared error. Stopping discards any unfinished candidate but the first.</summary>
    public double Step()
    {
        byte[][]? packed = Fit(candidates[steps.Count]);
        IsInterrupted = packed is null;
        if (packed is null) return loss;

        bool isOver = IsAny(budget.Used >= 1);
        Add(packed);
        if (!isOver) return loss;

        int lastBegun = Array.FindLastIndex(Remaining, candidate => fits.ListNames(candidate).Any(context.Scheduler.HasBegun));
        blend.Skipped = [.. Remaining.Skip(lastBegun + 1).Select(static candidate => candidate.Name)];
        return loss;
    }

    public byte[] Save()
    {
        List<(string, byte[])> earlyFits = [];
        foreach (string name in Remaining.SelectMany(fits.ListNames))
        {
            if (context.Scheduler.Find(name) is { } member) earlyFits.Add((name, member));
        }

        var state = new BlendState(context.Splits.Train.Checksum ?? 0, splits.All.Count, steps, earlyFits);
        return state.Pack(ModelSizes.Current.LargestState);
    }

    public void Dispose() => context.Scheduler.Leave(fits.Dispose);

    private void Restore(byte[] saved)
    {
        var state = BlendState.Unpack(saved);
        if (state.Checksum != (context.Splits.Train.Checksum ?? 0) || state.Splits != splits.All.Count)
        {
            throw new InvalidDataException(
                "the checkpoint's models were fitted to other rows: resume with the same data and options, or pass --init-from");
        }

        foreach ((string name, byte[] member) in state.EarlyFits) context.Scheduler.Add(name, member);
        foreach (byte[][] packed in state.Steps) Add(packed);
    }

    // Returns the packed members; null if the fit was stopped.
    private byte[][]? Fit(Candidate candidate)
    {
        hasTrees ??= !IsAny(!LightGbm.IsAvailable);
        Candidate[] order = [.. Remaining.Where(one => hasTrees.Value || one is not TreeCandidate)];
        // Empty members keep the candidate's place in a checkpoint, which may be resumed on other machines.
        if (!order.Contains(candidate)) return [.. splits.All.Select(static _ => Array.Empty<byte>())];

        // Side by side, the job ends soonest if the long fits start first. Under a time limit, the usual order decides which are skipped.
        if (!fits.AreFolds && budget.IsUnlimited)
        {
            Candidate[] linear = Array.FindAll(order, one => one.SampleRows(preprocessor) is not null);
            order = [.. linear, .. order.Except(linear).Reverse()];
        }

        var queue = new FitQueue(context.Teams, [.. order.SelectMany(fits.ListFits)]) { Budget = budget };
        return context.Scheduler.Complete(queue, fits.ListNames(candidate), fitted.Count == 0 ? CancellationToken.None : context.Stopping);
    }

    // Every rank builds the members from the same bytes, and so chooses the same weights.
    private void Add(byte[][] packed)
    {
        Candidate candidate = candidates[steps.Count];
        steps.Add(packed);
        if (packed[0] is [])
        {
            blend.Unavailable.Add(candidate.Name);
            return;
        }

        nn.Module<Tensor, Tensor>[] members = Array.ConvertAll(packed, _ => Workload.Seeded(0, () => candidate.Create(preprocessor)));
        foreach ((byte[] state, nn.Module member) in packed.Zip(members)) BlendFiles.Unpack(state, member);
        float[] outputs = splits.Predict(members);
        fitted.Add(new(outputs, splits.Recall(members, outputs)));
        BlendPart[] parts = [.. blend.Parts, new(candidate, 0, members) { ValidationMetrics = splits.Rows.Evaluate(outputs).Metrics() }];

        double[] weights = BlendWeights.Choose([.. fitted.Select(static one => one.Recalled)], splits.Rows, peers);
        float[] mixed = BlendWeights.Mix([.. fitted.Select(static one => one.Outputs)], weights);
        blend.Parts = [.. parts.Zip(weights, static (part, weight) => part with { Weight = weight })];
        (blend.Validation, loss) = (splits.Rows.Evaluate(mixed), splits.Rows.SquaredError(mixed));
    }

    private bool IsAny(bool own)
    {
        Span<int> flag = [own ? 1 : 0];
        context.Group.AllReduce(flag, ReduceOperation.Max);
        return flag[0] > 0;
    }

    /// <summary>A candidate's results of <see cref="BlendSplits.Predict"/> and of its <c>Recall</c>.</summary>
    private sealed record Fitted(float[] Outputs, float[] Recalled);
}
