namespace Skein.Workloads.Trees.Federated;

/// <summary>One round of boosting in a federation. It is the same at all sites, and resuming needs only the rounds so far.</summary>
/// <param name="Trees">The round's trees in LightGBM's format; none if it found no split.</param>
/// <param name="Header">The model's content without trees.</param>
/// <param name="Progress">The state of early stopping after the round.</param>
/// <param name="Rows">The number of training rows of all sites.</param>
/// <param name="Loss">Their mean loss.</param>
/// <param name="StoppingRows">The number of rows that stop the training.</param>
/// <param name="StoppingLoss">Their mean loss; null if they are too few to stop by.</param>
internal sealed record SharedRound(
    string[] Trees, TreeText Header, TreeLearner.Progress Progress, int Rows, double Loss, int StoppingRows, double? StoppingLoss)
{
    /// <summary>Grows the rounds that follow the earlier ones, and leaves the best in the model. All sites call it.</summary>
    /// <param name="model">The model to fit.</param>
    /// <param name="training">This site's rows to fit, two or more.</param>
    /// <param name="stopping">This site's rows for early stopping, which may be none.</param>
    /// <param name="settings">The options.</param>
    /// <param name="sites">The sites.</param>
    /// <param name="earlier">The rounds so far, which other sites may have grown.</param>
    public static IEnumerable<SharedRound> Grow(
        TreeModel model, TreeRows training, TreeRows stopping, TreeSettings settings, SiteSums sites, IReadOnlyList<SharedRound> earlier)
    {
        bool countsGroups = training.MinimumGroups is not null;
        long[] counts = [training.Count, stopping.Count, training.Groups is null ? 0 : 1];
        sites.Sum(counts.AsMemory(0, countsGroups ? 3 : 2));
        // If another site has groups, each row here is one.
        int[]? groups = countsGroups && counts[2] > 0 ? training.Groups ?? [.. Enumerable.Range(0, training.Data.Count)] : null;
        training = training with { Groups = groups };
        if (groups is null && training.MinimumGroups is { } minimum) WarnOfSmallLeaves(settings, model, minimum);
        (int rows, int stoppingRows) = checked(((int)counts[0], (int)counts[1]));
        model.Content = model.Content with { Trees = [] };
        byte[]? saved = null;
        if (earlier is [.., var last])
        {
            // The losses of different rows cannot be compared.
            bool hasSameRows = (last.Rows, last.StoppingRows) == (rows, stoppingRows);
            TreeText all = last.Header with { Trees = [.. earlier.SelectMany(static round => round.ReadTrees())] };
            saved = TreeState.Pack(hasSameRows ? last.Progress : last.Progress with { BestLoss = null }, all, model);
        }

        TreeRows? stops = stoppingRows < TreeTask.FewestToStopBy(settings) ? null : stopping with { PooledCount = stoppingRows };
        using var learner = new TreeLearner(model, training with { PooledCount = rows }, stops, settings, null, saved, sites);
        learner.AnnounceSize(rows);
        while (!learner.IsFinished)
        {
            int before = learner.Current.Text.Trees.Count;
            double loss = learner.Step();
            (TreeLearner.Progress progress, TreeText text) = learner.Current;
            string[] trees = [.. text.Trees.Skip(before).Select(static tree => tree.Text)];
            // The infos are the features' extremes. A training that counts no groups stores them, and all sites must store the same.
            TreeText header = text with { Trees = [], FeatureInfos = countsGroups ? null : text.FeatureInfos };
            yield return new(trees, header, progress, rows, loss, stoppingRows, learner.ValidationLoss);
        }
    }

    /// <summary>Appends this round's trees to those of the earlier rounds, and gives a model the trees up to the best round.</summary>
    /// <exception cref="FormatException">A tree is damaged.</exception>
    public void AddTo(List<Tree> earlier, TreeModel model)
    {
        earlier.AddRange(ReadTrees().Select(tree => tree.WithTypicalGaps(model.Features)));
        model.Content = Header with { Trees = [.. earlier.Take(Progress.Best * model.Scores)], FeatureInfos = null };
    }

    private static void WarnOfSmallLeaves(TreeSettings settings, TreeModel model, int minimum)
    {
        if (settings.FindSmallLeaves(model.Target, minimum) is not { } option) return;
        NoticeLog.Raise(NoticeCode.CountedRows,
            $"with --tree-option {option}, a leaf may hold the targets of fewer rows than the schema's min_count of {minimum}: raise "
            + "it, or pass --group-column, with which such leaves are pruned");
    }

    private IEnumerable<Tree> ReadTrees() => Trees.Select(static text => new Tree(text));
}
