using Skein.Collectives;
using Skein.TestKit;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trees;

namespace Skein.Cli.Tests.Trees;

/// <summary>Each <c>--tree-option</c> is used, or named in a note or a refusal.</summary>
public sealed class TreeOptionTests : IDisposable
{
    private readonly TreeTable table = new();

    public void Dispose() => table.Dispose();

    [Theory]
    [InlineData("eta=0.5 learning_rate=0.2", "learning_rate=0.2 replaces the earlier value of learning_rate, 0.5")]
    [InlineData("subsample_freq=1", "bagging_freq has no effect")]
    [InlineData("early_stopping_round=0 early_stopping_min_delta=0.1", "early_stopping_min_delta has no effect")]
    [InlineData("verbose=1", "verbosity has no effect")]
    public void An_option_without_effect_gets_a_note(string options, string note) =>
        Assert.Contains(note, Assert.Single(TreeSettings.Parse(null, options.Split(' '), 0).Notes).Text);

    [Fact]
    public void Options_that_agree_with_each_other_and_with_the_defaults_get_no_note() =>
        Assert.Empty(TreeSettings.Parse(null, ["eta=0.50", "learning_rate=0.5", "verbose=-1", "enable_bundle=false"], 0).Notes);

    [Fact]
    public async Task A_note_names_the_columns_that_monotone_constraints_apply_to()
    {
        (int code, _, string[] errors) = await InProcess.RunAsync(
            "train", table.Write(0, 100, "twice,level,amount"), "--target", "y", "--model", "trees", "--trees", "2", "--run-dir", table.Run,
            "--tree-option", "mc=1,0,-1");

        Assert.Equal(0, code);
        Assert.Contains(errors, static line => line.EndsWith("rises with amount, falls with twice", StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_small_table_stops_early_only_on_request()
    {
        JobSpec job = TreeTable.Job(table.Write(0, 200), "learning_rate=0.9") with { Trees = 60 };
        using TaskData data = await TreeTable.LoadAsync(job);

        Assert.Equal(60, CountTrees(job));
        Assert.InRange(CountTrees(job with { TreeOptions = ["learning_rate=0.9", "early_stopping_round=2"] }), 1, 30);

        int CountTrees(JobSpec spec) => TreeText.Parse(TreeTable.Fit(spec, data, 1).Text).Trees.Count;
    }

    [Fact]
    public async Task Retraining_keeps_the_objective_and_the_constraints()
    {
        string first = table.PathOf("first"), data = table.Write(0, 200, "amount,level");
        await NewTaskTests.JsonAsync(
            "train", data, "--target", "y", "--model", "trees", "--trees", "2", "--run-dir", first, "--tree-option", "objective=quantile",
            "--tree-option", "alpha=0.2", "--tree-option", "num_leaves=3");
        string[] retrain = ["train", data, "--init-from", first, "--trees", "2", "--run-dir", table.Run];

        await InProcess.RefusesAsync(
            "--tree-option objective=regression contradicts --init-from…", [.. retrain, "--tree-option", "objective=l2"]);
        await NewTaskTests.JsonAsync(retrain);

        using var trained = TrainedModel.Load(table.Run);
        TreeText text = ((TreeModel)trained.Module).Content;
        Assert.Equal(("quantile", 4), (text.Objective, text.Trees.Count));
        Assert.Contains("[alpha: 0.2]", text.Parameters);
        Assert.Equal(
            "--tree-option monotone_constraints=1,-1 is kept from the initial model",
            TreeSettings.Parse(null, [], 0).Continuing(["[objective: binary]", "[monotone_constraints: 1,-1]"]).Notes.First().Text);
    }

    [Theory]
    [InlineData("poisson", "-1.5")]
    [InlineData("tweedie", "-1.5")]
    [InlineData("gamma", "0")]
    public Task A_target_that_the_objective_cannot_fit_is_refused_with_its_line(string objective, string value)
    {
        IEnumerable<string> rows = Enumerable.Range(0, 60).Select(row => $"{row}.5,{(row == 7 ? value : $"{row}.25")}");
        string data = TaskSamples.Lines(table.PathOf(""), "amounts.csv", rows.Prepend("x,y"));
        return InProcess.RefusesAsync(
            $"…amounts.csv, line 9: the target 'y' is {value}, …",
            "train", data, "--target", "y", "--model", "trees", "--tree-option", $"objective={objective}", "--run-dir", table.Run);
    }

    [Theory]
    [InlineData("poisson", -1.5, 2.5, "below 0")]
    [InlineData("gamma", 0, 2.5, "of 0 or less")]
    [InlineData("tweedie", 2.5, 0, "is 0 in all rows of", Traits = ["Platform", "Linux"])]
    public async Task All_ranks_name_a_target_that_the_objective_cannot_fit(string objective, double first, double rest, string problem)
    {
        // The first of every 20 rows differs, and the ranks outnumber those rows.
        IEnumerable<string> rows = Enumerable.Range(0, 60).Select(row => $"{row}.5,{(row % 20 == 0 ? first : rest)}");
        JobSpec job = TreeTable.Job(TaskSamples.Lines(table.PathOf(""), "amounts.csv", rows.Prepend("x,y")), $"objective={objective}");
        using TaskData data = await TreeTable.LoadAsync((job = job with { Task = "regression" }) with { TreeOptions = [] });

        Ranks.Run(4, TransportKind.InProcess, group =>
        {
            TreeModel? model = null;
            string message = Assert.Throws<InvalidDataException>(() => TreeTable.Start(job, data, group, null, out model)).Message;
            model?.Dispose();
            Assert.StartsWith("'y' ", message);
            Assert.Contains(problem, message);
        });
    }
}
