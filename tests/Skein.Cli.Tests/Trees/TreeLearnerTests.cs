using Skein.Collectives;
using Skein.TestKit;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trees;

namespace Skein.Cli.Tests.Trees;

/// <summary>Trees on ranks that are threads of this process.</summary>
[Trait("Tier", "Full")]
public sealed class TreeLearnerTests : IDisposable
{
    private readonly TreeTable table = new();

    public void Dispose() => table.Dispose();

    [Theory]
    [InlineData(0, "num_leaves=7")]
    [InlineData(2, "min_data_in_leaf=5")]
    [InlineData(3, "num_leaves=7")]
    public async Task A_sorted_table_gives_the_same_trees_on_any_ranks_and_after_resuming(int classes, string option)
    {
        JobSpec job = TreeTable.Job(table.Write(classes), option, "bin_construct_sample_cnt=300", "min_data_per_group=10");
        job = job with { Trees = 12 };
        using TaskData data = await TreeTable.LoadAsync(job);

        string one = TreeTable.Fit(job, data, 1).Text;

        Assert.Contains("cat_threshold=", one);
        Assert.Equal(one, TreeTable.Fit(job, data, 3).Text);
        Assert.Equal(one, TreeTable.Fit(job, data, 2, TreeTable.Fit(job, data, 4, steps: 5).Saved).Text);
    }

    [Fact]
    public async Task A_tree_without_splits_is_the_same_on_any_ranks()
    {
        // No split on x helps to find the class c.
        IEnumerable<string> rows = Enumerable.Range(0, 301).Select(static x => $"{x}.5,{(x % 3 == 0 ? "c" : x < 150 ? "a" : "b")}");
        string path = TaskSamples.Lines(table.PathOf(""), "rows.csv", rows.Prepend("x,y"));
        JobSpec job = TreeTable.Job(path, "min_gain_to_split=20") with { Trees = 2 };
        using TaskData data = await TreeTable.LoadAsync(job);

        string one = TreeTable.Fit(job, data, 1).Text;

        Assert.Contains("\nnum_leaves=1\n", one);
        Assert.Equal(one, TreeTable.Fit(job, data, 2).Text);
        Assert.Equal(one, TreeTable.Fit(job, data, 3).Text);
    }

    [Fact]
    public async Task More_workers_than_rows_give_the_same_trees()
    {
        JobSpec job = TreeTable.Job(TaskSamples.Lines(table.PathOf(""), "tiny.csv", ["x,y", "1.5,1.5", "2.5,2.5", "3.5,7.5", "4.5,9.5"]));
        using TaskData data = await TreeTable.LoadAsync(job = job with { Task = "regression", Trees = 3 });

        Assert.Equal(3, data.Splits!.Train.Count);
        Assert.Equal(TreeTable.Fit(job, data, 1).Text, TreeTable.Fit(job, data, 4).Text);
    }

    [Fact]
    public async Task A_class_that_has_no_split_left_gets_the_same_trees_on_any_ranks()
    {
        JobSpec job = TreeTable.Job(Repository.PathOf("data/penguins.csv")) with { Target = "species", Trees = 100 };
        using TaskData data = await TreeTable.LoadAsync(job);

        string one = TreeTable.Fit(job, data, 1).Text;

        Assert.Contains(TreeText.Parse(one).Trees, static tree => tree.Splits.Count == 0);
        Assert.Equal(one, TreeTable.Fit(job, data, 2).Text);
    }

    [Fact]
    public async Task A_column_keeps_its_name_when_another_one_must_be_respelled()
    {
        IEnumerable<string> rows = Enumerable.Range(0, 60).Select(static row => $"{row % 7}.5,{row}.5,{row}.25");
        JobSpec job = TreeTable.Job(TaskSamples.Lines(table.PathOf(""), "names.csv", rows.Prepend("a:b,a_b,y"))) with { Trees = 1 };
        using TaskData data = await TreeTable.LoadAsync(job);

        string text = TreeTable.Fit(job, data, 1).Text;

        // The target follows a_b, so the first split is of that column.
        Assert.Equal("a_b", TreeText.Field(text, "feature_names")!.Split(' ')[TreeText.Parse(text).Trees[0].Splits[0].Feature]);
    }

    [Fact]
    public async Task Early_stopping_keeps_the_best_round_and_never_reads_the_rows_of_the_score()
    {
        JobSpec job = TreeTable.Job(table.Write(0), "learning_rate=0.9", "early_stopping_round=4") with { Trees = 500 };
        using TaskData data = await TreeTable.LoadAsync(job);
        var unreadable =
            data.Splits!.Test.Select<(TorchSharp.torch.Tensor, TorchSharp.torch.Tensor)>(static _ => throw new IOException("read"));

        Ranks.Run(1, TransportKind.InProcess, group =>
        {
            data.Splits = data.Splits! with { Test = unreadable, Validation = new(unreadable) };
            using ILearner learner = TreeTable.Start(job, data, group, null, out TreeModel model);
            List<double> losses = [];
            for (; !learner.IsFinished; losses.Add(learner.ValidationLoss!.Value)) learner.Step();

            Assert.Equal((losses.IndexOf(losses.Min()) + 1, losses.Count - 4), (model.Rounds, model.Rounds));
            model.Dispose();
        });
    }

    [Fact]
    public async Task A_lost_rank_is_named_and_the_others_keep_their_last_whole_round()
    {
        JobSpec job = TreeTable.Job(table.Write(2), "num_leaves=7");
        using TaskData data = await TreeTable.LoadAsync(job);
        byte[]? kept = null;

        Ranks.Run(2, TransportKind.InProcess, group =>
        {
            using ILearner learner = TreeTable.Start(job, data, group, null, out TreeModel model);
            using TreeModel owned = model;
            learner.Step();
            if (group.Rank == 1) return;
            Assert.Contains("rank 1", Assert.Throws<PeerLostException>(() => learner.Step()).Message);
            kept = learner.Save();
        });

        Assert.Equal(TreeTable.Fit(job, data, 1, steps: 3).Text, TreeTable.Fit(job, data, 1, kept, steps: 2).Text);
    }
}
