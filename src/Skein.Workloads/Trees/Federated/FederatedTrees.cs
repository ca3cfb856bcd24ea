using System.Text.Json;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Trees;

/// <summary>Gradient-boosted trees as a federation's learner.</summary>
internal sealed class FederatedTrees(TaskOptions options, TreeSettings settings) : IFederatedLearner
{
    // A site runs two ranks of LightGBM, and each needs a row, also in its sample.
    public int FewestRows => (int)(2 * Math.Ceiling(1 / settings.DrawnShare));

    public int MostRounds(bool stopsEarly) => settings.MostRounds(stopsEarly);

    public void Load() => LightGbm.Load();

    public (long Values, IEnumerable<Notice> Notes) Describe(nn.Module model)
    {
        var trees = (TreeModel)model;
        return (trees.ValueCount, settings.Check(trees.Target, trees.Features));
    }

    public IEnumerable<LearnerRound> Fit(nn.Module model, LearnerSite site, IEnumerable<LearnerRound> earlier)
    {
        var trees = (TreeModel)model;
        // Stopping by a metric would exchange the predictions and labels of single rows.
        if (trees.Target.Metric is not null) throw new InvalidDataException("the coordinator asks for a metric, which trees cannot sum");
        var own = TreeSettings.Parse(options.Trees, [$"num_threads={site.Threads}", .. options.TreeOption], options.Seed);
        TreeRows stopping = site.Validation is { } heldOut ? new(heldOut, site.ValidationRows) : new(site.Train, []);
        return SharedRound.Grow(trees, new(site.Train, site.TrainRows), stopping, own, new(site.Sum), [.. earlier.Select(Read)])
            .Select(static round => new LearnerRound(
                round.Rows, round.Loss, round.StoppingLoss, round.Progress.Best, JsonSerializer.SerializeToElement(round)));
    }

    public Action<LearnerRound> Follow(nn.Module model)
    {
        List<Tree> trees = [];
        return round => Read(round).AddTo(trees, (TreeModel)model);
    }

    private static SharedRound Read(LearnerRound round) => round.State.Deserialize<SharedRound>()!;
}
