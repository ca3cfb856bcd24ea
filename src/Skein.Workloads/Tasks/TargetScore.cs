namespace Skein.Workloads.Tasks;

/// <summary>Calibrates and scores the models that predict a class or a number, whichever task has fitted them.</summary>
internal static class TargetScore
{
    private const string ReusedForEpoch =
        "the held-out rows also chose the best epoch, so the metrics are slightly optimistic; --test-data gives an independent score";

    private const int FewRows = 10, MaxNames = 3;

    /// <summary>Chooses the threshold if one is needed, unless the user has: on the folds, or else on validation rows.</summary>
    /// <param name="context">The model.</param>
    /// <param name="own">Its results on rows that its learner has held out, which replace the job's validation rows.</param>
    public static ModelDescription Calibrate(ScoreContext context, Evaluation? own = null)
    {
        if (context.Splits.Target is not { } target) return context.Description;
        if (Evaluation.NeedsThreshold(target) && context.Folds is { } folds) target = folds.Measure(target).TuneThreshold();
        if (Evaluation.NeedsThreshold(target) && !context.Samples.IsCrossValidated)
        {
            if (own is null && context.Splits.Validation is { } heldOut)
            {
                ScoredBatch[] batches = context.Kept.Predict(ScorerOf(context), heldOut.Data, target);
                own = ScoredBatch.Evaluate(batches, target, context.Peers);
            }

            target = target with { Threshold = own?.TuneThreshold().Threshold };
        }

        return context.Description.WithTarget(target);
    }

    /// <summary>Measures a calibrated model.</summary>
    /// <param name="context">The model.</param>
    /// <param name="observe">Sees this rank's scored batches, with the target that decides their classes; unless folds are scored.</param>
    public static TaskScore Of(ScoreContext context, Action<ScoredBatch, Target>? observe = null)
    {
        if (context.Purpose == ScorePurpose.Initial) return OfInitial(context);
        (SampleData data, bool isTest) = (context.Samples, context.Purpose == ScorePurpose.Test);
        Target target = context.Splits.Target! with { Threshold = (float?)context.Description.Preprocessing?["target"]?["threshold"] };
        OutOfFold? folds = data.IsCrossValidated || !isTest ? context.Folds : null;
        bool isReused = isTest && data.TestsOnValidation && (folds is not null || !context.HasOwnValidation);
        bool choseThreshold = isReused && target.Threshold != context.Splits.Target!.Threshold;
        TaskScore score = folds?.Score(target, isByTime: data.HeldOut is { Kind: "time", GroupColumn: null }, choseThreshold) ?? Measure();
        if (!isTest) return score;

        if (folds?.RandomFit is { } random) score.OfRandomSplit = new OutOfFold(folds.Key, [random]).Score(target, isByTime: false);

        bool canFold = !data.HasTestData && context.Folds is null && data.IsTable;
        string[] scarce = Scarcity(score.Evaluation!, canFold ? "--folds 5 scores more rows" : "add rows");
        score.Doubts = [.. scarce.Select(static text => new Notice(NoticeCode.FewHeldOut, text))];
        if (context.Folds is { Interval: > 1 and var interval })
        {
            string sampled = $"the folds' metrics come from a random one in {interval} of their rows, which bounds the memory";
            score.Doubts = [new(NoticeCode.ScoreCaveat, sampled), .. score.Doubts];
        }

        score.Importance = folds is null ? HeldOutImportance.Of(context) : folds.Folds[^1].Importance;
        string?[] notes =
        [
            NoteCrossFit(context.Epochs is not null, choseThreshold),
            isReused && context is { ChoseEpoch: true, Epochs: null } ? ReusedForEpoch : null,
        ];
        if (string.Join("; ", notes.OfType<string>()) is [_, ..] note) score.Note = note;
        score.IsNoteRoutine = notes is [not null, null];
        return score;

        TaskScore Measure()
        {
            BatchScorer scorer = ScorerOf(context);
            ReadingGroup owners = context.Rows.OwnersAmong(context.Peers);
            RowKeys? keys = isTest ? context.Splits.Split?.Of(RowRole.Test) : null;
            byte[]? blocks = isTest ? context.Blocks ?? keys?.Blocks() : null;
            MetricIntervals? intervals = isTest ? CreateIntervals() : null;
            KeptPredictions.Pass? kept = context.Kept.Take(context.Rows);
            IEnumerable<ScoredBatch> batches = kept?.Batches ?? scorer.Predict(context.Rows, target);
            if (context.Epochs is { } epochs) batches = batches.Select(epochs.Replace);
            if (choseThreshold) batches = new CrossFit(blocks, owners).Decide([.. batches], target, context.Peers);
            if (isTest) batches = batches.Concat(PredictUnknown(context, target, static features => features));
            bool[]? seen = isTest ? context.Seen ?? keys?.Seen : null;
            UnseenScore? unseen = seen is null ? null : new(target, seen, context.Rows.Owned.First, CreateIntervals());
            if (unseen is not null) batches = batches.Select(unseen.Observe);
            Evaluation evaluation = ScoredBatch.Evaluate(batches.Select(Observe), target, context.Peers, intervals);
            var measured = new TaskScore(evaluation) { Loss = kept?.Loss ?? scorer.Loss };
            if (unseen is not null) measured.AddUnseen(unseen.Finish(context.Peers));
            return measured;

            MetricIntervals CreateIntervals() =>
                new(target, context.Rows.Count, blocks, owners) { IsByTime = keys is { Times: not null, HasGroups: false } };
        }

        ScoredBatch Observe(ScoredBatch batch)
        {
            observe?.Invoke(batch, target);
            return batch;
        }
    }

    public static BatchScorer ScorerOf(ScoreContext context)
    {
        // A trainer divides a weighted loss by the number of rows, not by their weight.
        bool needsLoss = context.MeasuresLoss || context.Splits.Target is { IsWeighted: true };
        return CreateScorer(context, context.Samples.Loss ?? (needsLoss ? context.Data.Network!.Loss : null));
    }

    private static BatchScorer CreateScorer(ScoreContext context, Func<Tensor, Tensor, Tensor>? loss) => context.BatchSize is { } size
        ? new(context.Model, context.Peers, loss) { BatchSize = size, MicroBatch = context.MicroBatch }
        : new(context.Model, context.Peers, loss) { MicroBatch = context.MicroBatch };

    // With its own classes and threshold, as skein evaluate would measure it.
    private static TaskScore OfInitial(ScoreContext context)
    {
        Target target = context.Description.ReadTarget() with { WeightColumn = context.Splits.Target!.WeightColumn };
        Func<Tensor, Tensor> toInput = context.Data.Task.InputOf(context.Options.Initial!);
        IEnumerable<ScoredBatch> known = CreateScorer(context, loss: null).Predict(context.Rows.Select(AsInitial), target);
        return new(ScoredBatch.Evaluate(known.Concat(PredictUnknown(context, target, toInput)), target, context.Peers));

        (Tensor Features, Tensor Labels) AsInitial((Tensor Features, Tensor Labels) batch) =>
            (toInput(batch.Features), RowLabels.Map(batch.Labels, target, Known));

        Tensor Known(Tensor labels) => target.IsClassification ? labels.masked_fill(labels >= target.Width, -1) : labels;
    }

    // Collective once it is enumerated.
    private static IEnumerable<ScoredBatch> PredictUnknown(ScoreContext context, Target target, Func<Tensor, Tensor> toInput)
    {
        if (context.Splits.UnknownTest is { } unknown) yield return unknown.Predict(Predict, context.Peers);

        float[] Predict(Tensor features)
        {
            using var noGradient = no_grad();
            using var scope = NewDisposeScope();
            Tensor outputs = ModelScoring.Run(context.Model, toInput(features), context.MicroBatch ?? BatchScorer.LearnerBatch);
            return ModelScoring.Decode(outputs, target);
        }
    }

    private static string? NoteCrossFit(bool ofEpoch, bool ofThreshold) => !ofEpoch && !ofThreshold ? null
        : "to keep the metrics fair, each fifth of the held-out rows is scored with "
            + $"{(!ofThreshold ? "the epoch" : ofEpoch ? "the epoch and the threshold" : "the threshold")} that the others chose";

    public static string[] Scarcity(Evaluation evaluation, string remedy)
    {
        IReadOnlyList<string> labels = evaluation.Target.Labels;
        if (labels.Count == 0)
        {
            if (evaluation.Rows >= FewRows) return [];
            return [$"only {Plural.Count(evaluation.Rows, "row is", "rows are")} held out, too few for reliable metrics: {remedy}"];
        }

        Dictionary<int, long> rows = evaluation.RowsByClass();
        int[] scarce = [.. Enumerable.Range(0, labels.Count).Where(IsScarce).OrderBy(label => rows.GetValueOrDefault(label))];
        if (scarce.Length == 0) return [];
        string counts = string.Join(", ", scarce.Take(MaxNames).Select(label => $"{rows.GetValueOrDefault(label)} of '{labels[label]}'"));
        int unnamed = scarce.Length - MaxNames;
        string others = unnamed > 0 ? $"; {Plural.Count(unnamed, "other class has", "other classes have")} fewer than {FewRows} too" : "";
        return [$"too few held-out rows of a class for reliable metrics ({counts}{others}): {remedy}"];

        bool IsScarce(int label) => rows.GetValueOrDefault(label) < FewRows;
    }
}
