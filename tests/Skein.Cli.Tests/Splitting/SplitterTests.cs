using Skein.Data.Detection;
using Skein.Data.Preprocessing.Driver;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;
using Skein.Data.Tests;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests.Splitting;

/// <summary>The roles that equal keys get, against those of a table and of one process.</summary>
public sealed class SplitterTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-splitter-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(300, null)]
    [InlineData(100, null)]
    [InlineData(300, "site")]
    [InlineData(280, "site")]
    public void Samples_get_the_roles_of_a_table_with_their_keys_on_one_and_three_ranks(int different, string? column)
    {
        int[] rows = [.. Enumerable.Range(0, 300)];
        IEnumerable<string> lines = rows.Select(row => $"{row % different}.5,g{row / 10},{"ab"[row % 2]}").Prepend("x,site,label");
        var options = new TaskOptions
        {
            Data = TaskSamples.Lines(folder, "rows.csv", lines),
            Target = "label",
            GroupColumn = column,
            Ignore = column is null ? ["site"] : [],
        };
        TablePlan plan = options.PlanTable();
        RowRole[] ofTable = TablePreparation.RunAlone(plan, options.OpenTables(plan), [.. plan.Stages.Splitting]).Split.Roles;
        ofTable.AsSpan().Replace(RowRole.Validation, RowRole.Test);

        Assert.Equal(ofTable, Assign(ReadingGroup.Alone));
        Assert.Equal(ofTable, ThreadGroup.Run(3, Assign).SelectMany(static own => own));

        RowRole[] Assign(ReadingGroup ranks) => Splitter.Assign(
            CreateKeys(ranks.ShareOf(rows), different), new(0.2, null), new("image", []) { GroupColumn = column, Ranks = ranks });
    }

    [Theory]
    [InlineData(600)]
    [InlineData(60_000)]
    [Trait("Tier", "Full")]
    public void A_corpus_keeps_copies_together_and_holds_out_from_all_of_its_parts(int count)
    {
        int[] rows = [.. Enumerable.Range(0, count).Select(static row => row / 2 * 2)];

        RowRole[] roles = Assign(ReadingGroup.Alone);

        Assert.Equal(roles, ThreadGroup.Run(3, Assign).SelectMany(static own => own));
        Assert.All(roles.Chunk(2), static copies => Assert.Equal(copies[0], copies[1]));
        Assert.All(roles.Chunk(count / 5), static part => Assert.InRange(part.Count(RowRole.Test), 0.08 * part.Length, 0.12 * part.Length));

        RowRole[] Assign(ReadingGroup ranks) =>
            Splitter.Assign(CreateKeys(ranks.ShareOf(rows), count), new(0.1, 0.1), new("example", []) { IsCorpus = true, Ranks = ranks });
    }

    [Fact]
    public void More_frames_of_the_same_clips_do_not_narrow_a_detectors_interval()
    {
        Assert.Equal(MeasureWidth(frames: 1, areGrouped: false), MeasureWidth(frames: 20, areGrouped: true), 1e-9);
        Assert.True(MeasureWidth(frames: 20, areGrouped: false) < MeasureWidth(frames: 20, areGrouped: true) / 2);

        // The detector finds the object in every other one of 16 clips.
        static double MeasureWidth(int frames, bool areGrouped)
        {
            var metric = new AveragePrecision();
            Box[] boxes = [new("car", 0, 0, 1, 1, 1)];
            foreach (int clip in Enumerable.Range(0, 16 * frames).Select(frame => frame / frames))
            {
                metric.Add(boxes, clip % 2 == 0 ? boxes : [], areGrouped ? clip : null);
            }

            double[] ends = metric.Intervals()![AveragePrecision.Map50];
            return ends[1] - ends[0];
        }
    }

    private static SampleKeys CreateKeys(int[] rows, int different) => new(
        "the data", Array.ConvertAll(rows, static row => (short)(row % 2)), Array.ConvertAll(rows, row => (ulong)(row % different)),
        Array.ConvertAll(rows, static row => CellKeys.Hash($"g{row / 10}")));
}
