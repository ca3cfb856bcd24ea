using System.Text.Json;
using Skein.Core.Units;

namespace Skein.Workloads.Trees.Federated;

/// <summary>Gradient-boosted trees as a federation's learner.</summary>
/// <remarks>
/// A tree takes one round trip to the coordinator for each leaf, and a round takes two more; the result counts them in <c>round_trips</c>.
/// With more than two classes, a round has one tree for each class. A split sends and receives 16 bytes for each bin of each feature.
/// Objectives other than the default, and class weights, match the pooled trees up to rounding. With bagging or GOSS, each site's sample
/// needs two rows.
/// </remarks>
/// <param name="options">The options that all parties share.</param>
/// <param name="settings">The checked options of the trees.</param>
/// <param name="inherited">The trees of an initial model, as a round before the first; or nothing.</param>
internal sealed class FederatedTrees(TaskOptions options, TreeSettings settings, params SharedRound[] inherited) : IFederatedLearner
{
    // A site receives the initial trees as JSON in the job's description, which is one message of at most 64 MiB.
    private const int LargestInitialTrees = 56 << 20;

    // A site runs two ranks of LightGBM, and each needs a row, also in its sample.
    public int FewestRows => (int)(2 * Math.Ceiling(1 / settings.DrawnShare));

    public int MaxRounds(bool stopsEarly) => settings.MaxRounds(stopsEarly);

    public void Load()
    {
        // GuardedGrower takes a new booster for every pass, which would repeat its draws. Bagging would also drop placeholders.
        if (!LocalBoosters.CanDivideRows && settings.RandomOption is { } option)
        {
            throw new NotSupportedException(
                $"federated trees with --tree-option {option} need Linux with glibc's allocator: remove the option, run this in WSL or "
                + "in a container, or on Linux unset LD_PRELOAD");
        }

        LightGbm.Load();
        _ = RootMessage.Probe();
    }

    public (long Values, IEnumerable<Notice> Notes) Describe(nn.Module model)
    {
        var trees = (TreeModel)model;
        return (trees.ValueCount, settings.Check(trees.Target, trees.Features));
    }

    public ModelDescription RemoveUnusedValues(ModelDescription description, nn.Module model) =>
        TreeColumns.RemoveUnusedValues(description, [(TreeModel)model]);

    public IEnumerable<LearnerRound> Fit(nn.Module model, LearnerSite site, IEnumerable<LearnerRound> earlier)
    {
        var trees = (TreeModel)model;
        // Stopping by a metric would exchange the predictions and labels of single rows.
        if (trees.Target.Metric is not null) throw new InvalidDataException("the coordinator asks for a metric, which trees cannot sum");
        TreeSettings own = TreeSettings.Parse(options.Trees, [$"num_threads={site.Threads}", .. options.TreeOption], options.Seed)
            .WithScaledCategoryLimits();
        TreeRows stopping = site.Validation is { } heldOut ? new(heldOut, site.ValidationRows) : new(site.Train, []);
        SharedRound[] before = [.. inherited, .. earlier.Select(Read)];
        var training = new TreeRows(site.Train, site.TrainRows) { Groups = site.Groups, MinimumGroups = site.MinimumGroups };
        return SharedRound.Grow(trees, training, stopping, own, new(site.Sum), before).Select(Write);
    }

    public Action<LearnerRound> Follow(nn.Module model)
    {
        List<Tree> trees = [];
        foreach (SharedRound round in inherited) round.AddTo(trees, (TreeModel)model);
        return round => Read(round).AddTo(trees, (TreeModel)model);
    }

    public string Pack(nn.Module model)
    {
        var initial = (TreeModel)model;
        TreeText content = initial.Content;
        if (content.Objective != settings.ObjectiveOf(initial.Target))
        {
            throw new ArgumentException($"the initial trees have another objective: pass --tree-option objective={content.Objective}");
        }

        long bytes = TreeSizes.CountTextBytes(content.Trees);
        if (bytes > LargestInitialTrees)
        {
            throw new ArgumentException(
                $"the trees of --init-from take {Quantity.FormatBytes(bytes)}, but a coordinator can send its sites at most "
                + $"{Quantity.FormatBytes(LargestInitialTrees)}: start from a smaller model, or remove the option");
        }

        string[] trees = [.. content.Trees.Select(static tree => tree.Text)];
        var progress = new TreeLearner.Progress(initial.Rounds, initial.Rounds, BestLoss: null, IsExhausted: false);
        // The infos are the features' extremes. A training that has stored them resumes only with the same text.
        TreeText header = content with { Trees = [], FeatureInfos = options.Rules.CountsGroupsEverywhere ? null : content.FeatureInfos };
        return JsonSerializer.Serialize(new SharedRound(trees, header, progress, 0, 0, 0, null));
    }

    public IFederatedLearner StartFrom(string packed) =>
        new FederatedTrees(options, settings, JsonSerializer.Deserialize<SharedRound>(packed)!);

    public IFederatedLearner WithRounds(int rounds) =>
        new FederatedTrees(options with { Trees = rounds }, settings.WithRounds(rounds), inherited);

    private static LearnerRound Write(SharedRound round) => new(
        round.Rows, round.Loss, round.StoppingLoss, round.Progress.Best - round.Progress.Inherited,
        JsonSerializer.SerializeToElement(round));

    private static SharedRound Read(LearnerRound round) => round.State.Deserialize<SharedRound>()!;
}
