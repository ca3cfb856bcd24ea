namespace Skein.Hosting.Observability;

/// <summary>Finds ranks that do not train as the others do: with other settings, on other samples, or on the same.</summary>
internal static class AgreementChecks
{
    private const int FewestSteps = 40;

    // Ranks that draw from the same data have like losses as soon as some steps are taken together.
    private const double Larger = 2;
    private const int Windows = 8;

    public static IEnumerable<Finding> Find(StepReplay replay)
    {
        if (replay.Ranks.Count < 2 || replay.DividesModel || replay.Lines[0].Length < FewestSteps) return [];
        return (OtherRate(replay) ?? SameSamples(replay) ?? OddLoss(replay)) is { } found ? [found] : [];
    }

    private static Finding? OtherRate(StepReplay replay)
    {
        for (int at = 0; at < replay.Lines[0].Length; at++)
        {
            // Between two, the first rank is who is right.
            double[] rates = [.. replay.Lines.Select(rank => rank[at].LearningRate)];
            double usual = rates.GroupBy(static rate => rate).MaxBy(static same => same.Count())!.Key;
            int odd = Array.FindIndex(rates, rate => rate != usual);
            if (odd < 0) continue;
            // Ranks aggregate different steps, so the means of a changing rate differ, but their ranges overlap.
            (double min, double max) = replay.Lines[Array.IndexOf(rates, usual)][at].LearningRates;
            odd = replay.Lines.ToList().FindIndex(rank => rank[at].LearningRates.Max < min || rank[at].LearningRates.Min > max);
            if (odd < 0) continue;
            return new Finding(
                "other-learning-rate",
                $"rank {replay.Ranks[odd]} uses the learning rate {rates[odd]:g4} in step {replay.Lines[odd][at].Step}, but the other "
                + $"ranks use {usual:g4}",
                "use the same optimizer and learning-rate schedule on every rank; otherwise their model replicas diverge")
            {
                Rank = replay.Ranks[odd],
                Phase = "optimizer",
                SinceStep = replay.Lines[odd][at].Step,
            };
        }

        return null;
    }

    /// <summary>Ranks that all compute the same: the work of one is for nothing.</summary>
    private static Finding? SameSamples(StepReplay replay)
    {
        int[] exact = [.. Enumerable.Range(0, replay.Lines[0].Length).Where(at => replay.Lines.All(rank => rank[at].IsExact))];
        if (exact.Length * replay.Width < FewestSteps) return null;
        int[] same =
        [
            .. Enumerable.Range(1, replay.Ranks.Count - 1).Where(place =>
                exact.All(at => replay.Lines[place][at].OwnLoss is { } loss && loss == replay.Lines[0][at].OwnLoss)),
        ];
        // Ranks that divide a model are given the same, and count it more than once.
        bool isShared = replay.Lines.Sum(static rank => rank[0].OwnSamples) > replay.Lines[0][0].Samples + 0.5;
        if (same.Length == 0 || isShared) return null;
        return new Finding(
            "same-samples",
            $"rank {RankList.Format(same.Select(place => replay.Ranks[place]))} and rank {replay.Ranks[0]} have the same loss in every "
            + "step: they train on the same samples",
            "give each rank different data: Skein shards an indexed dataset automatically, but you must shard a stream by rank yourself")
        {
            Rank = same.Length == 1 ? replay.Ranks[same[0]] : null,
            SinceStep = replay.Lines[0][0].Step,
        };
    }

    /// <summary>A rank whose loss is far above the others' all the time: its samples are of another kind, or its model is.</summary>
    private static Finding? OddLoss(StepReplay replay)
    {
        int length = replay.Lines[0].Length / Windows;
        double[][] means =
        [
            .. replay.Lines.Select(rank => Enumerable.Range(0, Windows)
                .Select(window => rank.Skip(window * length).Take(length).Average(static line => line.OwnLoss ?? 0)).ToArray()),
        ];
        for (int place = 0; place < means.Length; place++)
        {
            // It may have begun on the way.
            int since = Windows;
            while (since > 0 && IsLarger(place, since - 1)) since--;
            if (since > Windows / 2) continue;
            double own = means[place][since..].Average();
            double usual = means.Where((_, other) => other != place).Average(other => other[since..].Average());
            return new Finding(
                "odd-loss",
                $"the loss of rank {replay.Ranks[place]} has averaged {own:g3} since step {replay.Lines[place][since * length].Step}, "
                + $"compared with {usual:g3} on the other ranks",
                "check that this rank's samples and labels match those of the other ranks (units, classes, order), and that its model is "
                + "still in sync (--verify-replicas 100)")
            {
                Rank = replay.Ranks[place],
                SinceStep = replay.Lines[place][since * length].Step,
            };
        }

        return null;

        bool IsLarger(int place, int window) =>
            means.Where((_, other) => other != place).All(other => means[place][window] > Larger * other[window]);
    }
}
