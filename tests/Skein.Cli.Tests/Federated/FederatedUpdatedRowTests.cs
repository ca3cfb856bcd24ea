using Skein.Core.Notices;
using Skein.Core.Numerics;
using Skein.Data;
using Skein.Data.Schemas;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Federated.Tasks;

namespace Skein.Cli.Tests;

/// <summary>Rows that an earlier training has fitted, and whose cells differ in the next export.</summary>
public sealed class FederatedUpdatedRowTests : IDisposable
{
    private const int Patients = 300, Inputs = 6;
    private static readonly string[] Names = ["days", "age", "ward", "pulse", "weight", "marker"];
    private static readonly int[] Ranges = [3000, 60, 3, 80, 500, 100_000];

    private readonly JobFederation federation = new();

    private static CoordinatorJob Job => HospitalFederation.JobOf("trees", 1) with
    {
        Schema = HospitalFederation.Schema with { Columns = [.. Names.Select(static name => new SchemaColumn(name, ColumnType.Number))] },
    };

    private string State => federation.PathOf("site-state");

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData("nothing")]
    [InlineData("days")]
    [InlineData("days and some ages")]
    [InlineData("three columns")]
    [InlineData("any one cell")]
    [InlineData("a few corrections")]
    [InlineData("days and a few corrections")]
    [Trait("Tier", "Full")]
    public void Exactly_the_fitted_patients_are_kept_out_of_the_score_month_after_month(string change)
    {
        HashSet<int> fitted = [];
        for (int month = 0; month < 3; month++)
        {
            int[] patients = [.. Enumerable.Range(0, Patients + (100 * month)).OrderBy(patient => Draw(patient, 100 + month, 1000))];
            SiteSplit drawn = Read(Job, patients.Select(patient => Export(patient, month, change)));
            NoticeLog.Begin();
            SiteHistory history = SiteHistory.Read(State).FollowUpdates(drawn.Train.Samples);

            SiteSplit kept = month == 0 ? drawn : history.KeepFittedRowsInTraining(month, drawn);
            history.Save(State, month, kept, kept.Train);

            Assert.Equal(drawn.Test!.Rows.Where(row => !fitted.Contains(patients[row])), kept.Test!.Rows);
            Assert.DoesNotContain(NoticeLog.All, static notice => notice.Code == "already-trained");
            SiteHistory restarted = SiteHistory.Read(State);
            Assert.False(restarted.Contradicts(month, restarted.KeepFittedRowsInTraining(month, drawn)));
            fitted.UnionWith(kept.Train.Rows.Select(row => patients[row]));
        }
    }

    [Theory]
    [InlineData(4)]
    [InlineData(1000)]
    public void New_patients_are_not_taken_for_those_who_have_left(int valuesOfColumn)
    {
        SiteSplit first = Read(Job, Enumerable.Range(0, Patients).Select(Coarse));
        SiteHistory.Read(State).Save(State, 0, first, first.Train);
        SiteSplit second = Read(Job, Enumerable.Range(Patients, 10 * Patients).Select(Coarse));
        SiteHistory history = SiteHistory.Read(State);

        Assert.Equal(history.Fitted, history.FollowUpdates(second.Train.Samples).Fitted);

        int[] Coarse(int patient) => [.. Enumerable.Range(0, Inputs).Select(column => Draw(patient, column, valuesOfColumn))];
    }

    [Theory]
    [InlineData("marker", "weight", "pulse", "ward", "age", "days")]
    [InlineData("age", "pulse", "marker")]
    public void Fitted_rows_are_recognized_in_other_columns(params string[] columns)
    {
        int[][] rows = [.. Enumerable.Range(0, Patients).Select(static patient => Export(patient, 0, "nothing"))];
        SiteSplit first = Read(Job, rows);
        SiteHistory.Read(State).Save(State, 0, first, first.Train);
        DataSchema schema = Job.Schema! with { Columns = [.. columns.Select(static name => new SchemaColumn(name, ColumnType.Number))] };
        Selection all = Read(Job with { Schema = schema }, rows).All;

        RecordedRows used = SiteHistory.Read(State).FollowUpdates(all.Samples).FindUsedRows(all.Samples);

        Assert.Equal(first.Test!.Rows, all.Rows.Where(row => !used.Contains(all.Samples, row)));
    }

    [Fact]
    public void A_damaged_record_of_cells_is_named()
    {
        SiteSplit first = Read(Job, Enumerable.Range(0, Patients).Select(static patient => Export(patient, 0, "nothing")));
        SiteHistory.Read(State).Save(State, 0, first, first.Train);
        string path = Path.Combine(State, "cells.bin");
        File.WriteAllBytes(path, File.ReadAllBytes(path)[..^1]);

        Assert.Contains(path, Assert.Throws<InvalidDataException>(() => SiteHistory.Read(State)).Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Next_months_scores_leave_out_the_updated_rows()
    {
        (TrainSummary first, _) = await federation.RunAsync(Job, _ => Site(Month(0)));
        string march = federation.PathOf("march");
        Directory.Move(first.ModelDirectory!, march);
        CoordinatorJob next = Job with { NewRun = true, InitFrom = march };

        (TrainSummary scored, _) = await federation.RunAsync(next with { Rounds = 0 }, _ => Site(Month(1)));
        (TrainSummary trained, DeviceResult[] sites) = await federation.RunAsync(next, _ => Site(Month(1).Reverse()));

        Assert.Equal(first.TestRows, scored.TestRows);
        // About a fifth of the rows that were not fitted, instead of a fifth of all.
        Assert.InRange(trained.TestRows!.Value, 1, first.TestRows!.Value / 2);
        Assert.Contains(sites[0].Notices, static notice => notice.Text.Contains("changed cells in 'days'", StringComparison.Ordinal));

        static IEnumerable<int[]> Month(int month) => Enumerable.Range(0, Patients).Select(patient => Export(patient, month, "days"));
    }

    private static int Draw(int patient, int column, int range) => (int)(range * new SplitMix64(patient, column).NextDouble());

    private static int[] Export(int patient, int month, string change)
    {
        int[] cells = [.. Ranges.Select((range, column) => Draw(patient, column, range))];
        if (change.StartsWith("days", StringComparison.Ordinal)) cells[0] += 30 * month;
        if (change == "days and some ages" && patient % 6 < month) cells[1]++;
        if (change == "any one cell") cells[patient % Inputs] += month;
        if (change.EndsWith("corrections", StringComparison.Ordinal) && patient < Inputs) cells[patient] += month;
        if (change != "three columns") return cells;
        return [cells[0] + month, cells[1] + month, cells[2], cells[3] + month, cells[4], cells[5]];
    }

    private DeviceJob Site(IEnumerable<int[]> rows)
    {
        IEnumerable<string> lines = rows.Select(static cells => $"{string.Join(',', cells)},{(cells[4] % 2 == 0 ? "yes" : "no")}");
        string header = $"{string.Join(',', Names)},sick";
        return federation.Device("site", TaskSamples.Lines(federation.PathOf(""), "site.csv", lines.Prepend(header)));
    }

    private SiteSplit Read(CoordinatorJob job, IEnumerable<int[]> rows)
    {
        DeviceJob site = Site(rows);
        return SiteSplit.Read(site, SchemaFederation.Of(job), OwnFiles.Find(site.Data!, null));
    }
}
