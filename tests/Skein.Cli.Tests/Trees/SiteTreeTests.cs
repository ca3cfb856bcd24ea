using System.Text.Json;
using Skein.Collectives;
using Skein.Jobs.Federated.Trees;
using Skein.TestKit;
using Skein.Workloads.Scheduling;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trees;
using Skein.Workloads.Trees.Federated;

namespace Skein.Cli.Tests.Trees;

/// <summary>Sites as threads. The table is sorted by its target, so most sites have one class, and one has two rows.</summary>
[Trait("Tier", "Full")]
public sealed class SiteTreeTests : IDisposable
{
    private static readonly Range[] Skewed = [0..2, 2..100, 100..330, 330..];

    private readonly TreeTable table = new();

    public void Dispose() => table.Dispose();

    // Every value of these columns is frequent, so the sites' bins are those that LightGBM derives from the pooled rows.
    [Theory]
    [InlineData(0)]
    [InlineData(2)]
    [InlineData(3)]
    public async Task Skewed_sites_grow_and_stop_like_one_machine_with_the_pooled_rows(int classes)
    {
        using TaskData data = await TreeTable.LoadAsync(TreeTable.Job(table.Write(classes, columns: "city,flag,level,twice,note")));
        var settings = TreeSettings.Parse(60, ["num_leaves=7", "min_data_per_group=10", "eta=0.7", "early_stopping_round=2"], 0);
        using var pooled = (TreeModel)data.CreateModel("trees");
        Ranks.Run(1, TransportKind.InProcess, group =>
        {
            using var learner = new TreeLearner(
                pooled, new(data.Splits!.Train), new(data.Splits.Test), settings, FitTeams.Whole(group), null);
            while (!learner.IsFinished) learner.Step();
        });

        (string text, SharedRound[] rounds) = await GrowAsync(data, settings, Skewed);

        Assert.Contains("cat_threshold=", text);
        Assert.Equal(string.Concat(pooled.Format()), text);
        Assert.Equal(pooled.Rounds + 2, rounds.Length);
        Assert.All(pooled.Content.Trees.Where(static tree => tree.Splits.Count > 0), tree =>
        {
            int width = pooled.Features.Count, leaves = tree.Leaves.Count;
            float[] placeholders = PlaceholderRows.Create(tree, width);
            var scores = new double[leaves];
            tree.AddTo(placeholders, width, scores, [.. Enumerable.Range(0, leaves)], new (int, int)[leaves]);
            Assert.Equal(tree.Leaves, scores);
            Assert.False(PlaceholderRows.ReachAllLeaves(tree, placeholders.AsSpan(width), width));
        });
    }

    [Theory]
    [InlineData("num_leaves=7")]
    [InlineData("max_depth=3", Traits = ["Duration", "Long"])]
    [InlineData("path_smooth=5")]
    [InlineData("max_cat_threshold=600", Traits = ["Duration", "Long"])]
    [InlineData("force_row_wise=true", Traits = ["Duration", "Long"])]
    [InlineData("min_data_in_leaf=1", Traits = ["Duration", "Long"])]
    [InlineData("min_sum_hessian_in_leaf=0", Traits = ["Duration", "Long"])]
    [InlineData("min_data_in_leaf=40")]
    [InlineData("min_gain_to_split=1e9")]
    public async Task Continuous_columns_give_the_same_trees_for_any_sites_and_after_resuming(string option)
    {
        using TaskData data = await TreeTable.LoadAsync(TreeTable.Job(table.Write(0)));
        var settings = TreeSettings.Parse(6, [option, "bin_construct_sample_cnt=300"], 0);

        (string alone, SharedRound[] rounds) = await GrowAsync(data, settings, [Range.All]);

        Assert.Equal(alone, (await GrowAsync(data, settings, Skewed)).Text);
        Assert.Equal(alone, (await GrowAsync(data, settings, Skewed, [.. rounds.Take(3)])).Text);
    }

    [Theory]
    [InlineData(0, "objective=tweedie")]
    [InlineData(0, "objective=huber")]
    [InlineData(2, "scale_pos_weight=3")]
    public async Task LightGBMs_own_objectives_give_the_leaves_of_its_serial_learner(int classes, string option)
    {
        using TaskData data = await TreeTable.LoadAsync(TreeTable.Job(table.Write(classes, columns: "flag,level,note")));
        var settings = TreeSettings.Parse(5, [option, "num_leaves=4", "early_stopping_round=0"], 0);
        using var pooled = (TreeModel)data.CreateModel("trees");
        using var learner = new TreeLearner(pooled, new(data.Splits!.Train), null, settings, null, null);
        while (!learner.IsFinished) learner.Step();

        var grown = TreeText.Parse((await GrowAsync(data, settings, Skewed)).Text);

        Assert.Equal(Leaves(pooled.Content), Leaves(grown), static (a, b) => Math.Abs(a - b) < 1e-6);

        static IEnumerable<double> Leaves(TreeText text) => text.Trees.SelectMany(static tree => tree.Leaves);
    }

    [Fact]
    public async Task Pooled_values_are_exact_if_they_are_frequent_and_coarse_if_they_are_rare()
    {
        using TaskData data = await TreeTable.LoadAsync(TreeTable.Job(table.Write(0, 60, "level")));
        using var model = (TreeModel)data.CreateModel("trees");
        float[][] sites = [[0.1f, 123_456, 0.1f, float.NaN], [0.1f, -3, 0.1f, 0.1f]];

        await new ThreadSites(2, 1).RunAsync(
            (site, sums) => Assert.Equal(
                [0.1f, 0.1f, 0.1f, 0.1f, 0.1f, 123_392, -3, float.NaN],
                new PooledValues([sites[site]], model.Features, 9, new(sums)).Sample(0, 9)),
            TestContext.Current.CancellationToken);
    }

    [Fact]
    public async Task The_visits_of_one_group_do_not_make_a_value_exact()
    {
        using TaskData data = await TreeTable.LoadAsync(TreeTable.Job(table.Write(0, 60, "level")));
        using var model = (TreeModel)data.CreateModel("trees");
        float[] values = [.. Enumerable.Repeat(0.1f, 5), .. Enumerable.Repeat(123_456f, 6)];
        int[] groups = [0, 1, 2, 3, 4, 5, 5, 5, 5, 5, 5];

        var pooled = new PooledValues([values], model.Features, 11, new(static _ => { }), [groups], minimumGroups: 5);

        // The first four bits leave any number from 2 to 2^33.
        Assert.Equal([.. Enumerable.Repeat(0.1f, 5), .. Enumerable.Repeat(2f, 6)], pooled.Sample(0, 11));
    }

    // Neighbouring rows have similar targets, so the unpruned trees give a group of them a leaf.
    [Theory]
    [InlineData(0, "objective=regression")]
    [InlineData(0, "objective=huber")]
    [InlineData(2, "is_unbalance=true")]
    [InlineData(3, "min_data_per_group=10")]
    public async Task Every_leaf_has_the_minimum_of_groups_and_later_rounds_continue_the_pruned_trees(int classes, string option)
    {
        using TaskData data = await TreeTable.LoadAsync(TreeTable.Job(table.Write(classes)));
        var settings = TreeSettings.Parse(4, [option, "num_leaves=15", "early_stopping_round=0"], 0);
        int[] groups = [.. Enumerable.Range(0, data.Splits!.Train.Count).Select(static row => row / 10)];
        Range[] sites = [0..100, 100..];

        (string free, _) = await GrowAsync(data, settings, sites, groups, minimumGroups: 1);
        (string text, SharedRound[] rounds) = await GrowAsync(data, settings, sites, groups, minimumGroups: 16);
        (_, SharedRound[] resumed) = await GrowAsync(data, settings, [Range.All], groups, minimumGroups: 16, rounds[..3]);

        Assert.InRange(CountFewestGroups(free), 1, 15);
        Assert.InRange(CountFewestGroups(text), 16, 40);
        // A resumed booster starts from the stored trees.
        Assert.Equal(Assert.Single(resumed).Loss, rounds[3].Loss, 1e-6 * rounds[3].Loss);

        // Rows share a leaf if one tree alone gives them the same score.
        int CountFewestGroups(string trees)
        {
            using var model = (TreeModel)data.CreateModel("trees");
            TreeRows all = new(data.Splits.Train);
            float[] features = [.. all.Read(all.ShareOf(0, 1), model).SelectMany(static batch => batch.Features.ToArray())];
            return TreeText.Parse(trees).Trees.Min(tree =>
            {
                var scores = new double[groups.Length];
                tree.AddTo(features, model.Features.Count, scores, [.. Enumerable.Range(0, groups.Length)], new (int, int)[15]);
                return scores.Zip(groups).Distinct().CountBy(static row => row.First).Min(static leaf => leaf.Value);
            });
        }
    }

    private static Task<(string Text, SharedRound[] Rounds)> GrowAsync(
        TaskData data, TreeSettings settings, Range[] sites, params SharedRound[] earlier) =>
        GrowAsync(data, settings, sites, groups: null, minimumGroups: null, earlier);

    // Only the last site has rows to stop by. Every other site is unguarded like those of 0.3.0, which must change no message and no tree.
    private static async Task<(string Text, SharedRound[] Rounds)> GrowAsync(
        TaskData data, TreeSettings settings, Range[] sites, int[]? groups, int? minimumGroups, params SharedRound[] earlier)
    {
        long[] rows = [.. Enumerable.Range(0, data.Splits!.Train.Count)];
        var results = new (string Text, SharedRound[] Rounds)[sites.Length];
        await new ThreadSites(sites.Length, workers: 2).RunAsync(Grow, TestContext.Current.CancellationToken);
        Assert.Single(results.Select(static result => result.Text).Distinct());
        Assert.Single(results.Select(static result => JsonSerializer.Serialize(result.Rounds)).Distinct());
        return results[0];

        void Grow(int site, Action<Memory<long>> sums)
        {
            using var model = (TreeModel)data.CreateModel("trees");
            TreeRows training = new(data.Splits.Train, rows[sites[site]]) { Groups = groups, MinimumGroups = minimumGroups };
            TreeRows stopping = new(data.Splits.Test, site == sites.Length - 1 ? null : []);
            bool isLikeRelease = LocalBoosters.CanDivideRows && (sites.Length == 1 || site % 2 == 1);
            SiteSums connection = isLikeRelease ? new(sums) { IsGuarded = false } : new(sums);
            SharedRound[] rounds = [.. SharedRound.Grow(model, training, stopping, settings, connection, earlier)];
            results[site] = (string.Concat(model.Format()), rounds);
        }
    }
}
