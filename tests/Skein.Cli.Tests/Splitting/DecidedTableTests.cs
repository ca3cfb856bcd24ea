using Skein.Collectives;
using Skein.Data.Preprocessing.Decisions;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;
using Skein.TestKit;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trees;
using static TorchSharp.torch;

namespace Skein.Cli.Tests.Splitting;

/// <summary>Gives a table decisions that no splitter would make, and identifies its rows by their only feature.</summary>
[Trait("Tier", "Full")]
public sealed class DecidedTableTests : IDisposable
{
    private const int Rows = 403;

    private static readonly int[] All = [.. Enumerable.Range(0, Rows)];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-decided-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    public void Each_row_gets_its_stored_role_on_any_ranks(int ranks)
    {
        TaskOptions job = WriteTable();
        PackedRoles roles = Pack(static row => (row % 7) switch { 0 => RowRole.Validation, 1 => RowRole.LeftOut, _ => RowRole.Training });
        RunDecisions decisions = Decide(job, made => made with { Split = roles });

        (int[] trained, int[] heldOut) = ListRows(job with { Decisions = decisions }, ranks);

        Assert.Equal(All.Where(static row => row % 7 > 1), trained);
        Assert.Equal(All.Where(static row => row % 7 == 0), heldOut);
    }

    [Fact]
    public void Three_ranks_store_the_same_decisions_as_one()
    {
        TaskOptions job = WriteTable() with { Folds = 3 };
        var divided = new RunDecisions();

        ListRows(job with { Decisions = divided }, ranks: 3);

        TableDecisions three = divided.Find<TableDecisions>(TableDecisions.Name)!;
        TableDecisions one = Decide(job, static made => made).Find<TableDecisions>(TableDecisions.Name)!;
        Assert.Equal(one.Digest, three.Digest);
        Assert.Equal(one.Folds.Select(static fold => fold.Roles), three.Folds.Select(static fold => fold.Roles));
    }

    [Fact]
    public void Stored_roles_are_not_applied_to_the_same_rows_in_another_order()
    {
        TaskOptions job = WriteTable();
        PackedRoles roles = Pack(static row => row % 7 == 0 ? RowRole.Validation : RowRole.Training);
        RunDecisions decisions = Decide(job, made => made with { Split = roles });
        string[] lines = File.ReadAllLines(job.Data);
        (lines[1], lines[2]) = (lines[2], lines[1]);
        File.WriteAllLines(job.Data, lines);

        Assert.Equal(ListRows(job, ranks: 1).HeldOut, ListRows(job with { Decisions = decisions }, ranks: 3).HeldOut);
    }

    [Fact]
    public void A_fold_that_begins_after_a_resume_scores_the_rows_that_its_job_has_stored()
    {
        TaskOptions job = WriteTable() with { Folds = 2 };
        PackedRoles[] folds = [.. Enumerable.Range(0, 2).Select(fold => Pack(row => row % 2 == fold ? RowRole.Test : RowRole.Training))];
        var ofFold = new RunDecisions { OfJob = Decide(job, made => made with { Folds = folds }) };

        (int[] trained, int[] scored) = ListRows(job with { Fold = 1, Decisions = ofFold }, ranks: 2);

        Assert.Equal(All.Where(static row => row % 2 == 1), scored);
        Assert.All(trained, static row => Assert.Equal(0, row % 2));
    }

    [Fact]
    public void A_learner_keeps_the_inner_splits_that_another_draw_would_change()
    {
        RunDecisions decisions = Decide(WriteTable(), static made => made);
        var keys = new RowKeys(new short[Rows]);
        RowRole[] stopping = InnerSplits.HoldOutForStopping(keys, seed: 1, decisions);
        int[] folds = InnerSplits.AssignFolds(keys, count: 5, seed: 1, decisions);

        Assert.NotEqual(stopping, keys.HoldOutForStopping(seed: 2));
        Assert.Equal(stopping, InnerSplits.HoldOutForStopping(keys, seed: 2, decisions));
        Assert.NotEqual(folds, keys.Folds(count: 5, seed: 2));
        Assert.Equal(folds, InnerSplits.AssignFolds(keys, count: 5, seed: 2, decisions));
    }

    private static PackedRoles Pack(Func<int, RowRole> roleOf) => PackedRoles.Gather([.. All.Select(roleOf)], ReadingGroup.Alone)!;

    /// <summary>Returns the decisions of a job as another release might have stored them.</summary>
    private static RunDecisions Decide(TaskOptions job, Func<TableDecisions, TableDecisions> change)
    {
        var made = new RunDecisions();
        new TreeTask().Prepare(job with { Decisions = made }).Dispose();
        made.Set(TableDecisions.Name, change(made.Find<TableDecisions>(TableDecisions.Name)!) with { Build = "another release" });
        var stored = new RunDecisions();
        stored.Load(made.ToBytes(), "the file");
        return stored;
    }

    private static (int[] Trained, int[] HeldOut) ListRows(TaskOptions job, int ranks)
    {
        int[][] sides = [[], []];
        Ranks.Run(ranks, TransportKind.Tcp, group =>
        {
            ReadingGroup peers = SharedReading.Of(group);
            using TaskData data = new TreeTask().Prepare(job with { Group = peers });
            data.LoadAsync(CancellationToken.None).AsTask().GetAwaiter().GetResult();
            foreach ((int side, var rows) in new[] { data.Splits!.Train, data.Splits.Test }.Index())
            {
                using var scope = NewDisposeScope();
                (int first, int count) = rows.ShareOf(peers);
                Tensor features = rows.Gather([.. Enumerable.Range(first, count)], CPU).Features;
                int[] local = [.. features.data<float>().Select(static x => (int)x)];
                sides[side] = peers.Concat(local);
            }
        });
        return (sides[0], sides[1]);
    }

    private TaskOptions WriteTable()
    {
        string data = TaskSamples.Lines(folder, "table.csv", All.Select(static row => $"{row}.5,{row * 37 % 101}.25").Prepend("x,y"));
        return new() { Data = data, Target = "y", MaxSmallRows = 100 };
    }
}
