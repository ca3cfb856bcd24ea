using System.ComponentModel.DataAnnotations.Schema;
using System.Globalization;
using System.Text.RegularExpressions;
using Skein.Data;
using Skein.Data.Migrations;
using Skein.Data.Storage;
using Skein.Data.Tables.Inference;
using Skein.Data.Tables.Writing;

namespace Skein.Cli.Tests;

/// <summary>A table's values and notes depend neither on how it is cut into files nor on the language of its columns.</summary>
public sealed partial class CutTableTests : IDisposable
{
    private const int Rows = 1000, Keys = 4;

    private static readonly string[] English =
        ["Amount", "Stock", "Rain", "Wind", "Speed", "Fee", "Day", "Stamp", "userId", "PolicyNumber", "zip", "order_date"];

    private static readonly string[] Foreign =
        ["Betrag", "庫存", "pluie", "ветер", "velocidade", "opłata", "päivä", "zaman", "Nutzer", "Vertrag", "PLZ", "bestellt"];

    private static readonly NumberFormatInfo German = new() { NumberDecimalSeparator = ",", NumberGroupSeparator = "." };
    private static readonly TableOptions WithGaps = new() { Missing = ["mq"] };

    private readonly string folder = Directory.CreateTempSubdirectory("skein-cut-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(1, 1)]
    [InlineData(2, 7)]
    [InlineData(3, 150)]
    [InlineData(4, 1000, Traits = ["Duration", "Long", "Tier", "Full"])]
    public async Task Any_cut_and_any_names_give_the_same_values_and_notes(int seed, int files)
    {
        var random = new Random(seed);
        Report[] truth = Generate(random);
        string renamed = Write(truth, Foreign, files, random);

        string[] notes = ListNotes(Write(truth, English, 1, random), English);
        Assert.Single(notes, static note => note.Contains("'mq'", StringComparison.Ordinal));
        Assert.Equal(notes, ListNotes(renamed, Foreign));
        Assert.Equal(truth, ReadAsTraining(renamed));

        string converted = Path.Combine(folder, "all.parquet");
        var table = Table.Open(renamed, WithGaps.Under(DataRuleSet.Latest) with { InfersUnits = false });
        TableWriter.Convert(table, TableProfile.Infer(table), converted);
        Assert.Equal(truth, ReadAsTraining(converted));

        Assert.Equal(truth, await MapAsync(renamed, WithGaps));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Map_names_a_placeholder_instead_of_skipping_its_rows()
    {
        var random = new Random(5);
        string input = Write(Generate(random), Foreign, 20, random);

        Exception error = await Assert.ThrowsAnyAsync<Exception>(() => MapAsync(input, new()));

        Assert.Contains("Reading.Missing = [\"mq\"]", error.Message, StringComparison.Ordinal);
        Assert.DoesNotContain("SkipBadRows", error.Message, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(1)]
    [InlineData(Rows)]
    [Trait("Tier", "Full")]
    public async Task Map_refuses_a_stray_currency(int files)
    {
        var random = new Random(6);
        Report[] rows = Generate(random);
        rows[0] = rows[0] with { Fee = 9999 };
        string input = Write(rows, Foreign, files, random);
        string first = Path.Combine(input, "0.csv");
        string text = await File.ReadAllTextAsync(first, TestContext.Current.CancellationToken);
        text = text.Replace("R$ 9.999", "$5", StringComparison.Ordinal);
        await File.WriteAllTextAsync(first, text, TestContext.Current.CancellationToken);

        Exception error = await Assert.ThrowsAnyAsync<Exception>(() => MapAsync(input, WithGaps));

        Assert.Contains("'$5' is not a number in the column's unit 'R$'", error.Message, StringComparison.Ordinal);
    }

    // Few amounts have cents, and no stock has: most small files prove nothing.
    private static Report[] Generate(Random random)
    {
        return [.. Enumerable.Range(0, Rows).Select(row => new Report(
            Amount: random.Next(200, 9000) + (random.Next(30) == 0 ? 0.5 : 0),
            Stock: random.Next(5000),
            Rain: Measure(),
            Wind: Measure(),
            Speed: random.Next(20, 130),
            Fee: random.Next(4000) / 2m,
            Day: new DateTime(2024, 1, 1).AddDays(random.Next(365)),
            Stamp: new DateTime(2015, 1, 2).AddHours(row)))];

        double? Measure() => random.Next(8) == 0 ? null : random.Next(100);
    }

    private static string Spell(Report row) => string.Join(';',
        Spell(row.Amount), Spell(row.Stock), Spell(row.Rain), Spell(row.Wind), $"{Spell(row.Speed)} km/h", $"R$ {Spell((double)row.Fee)}",
        FormattableString.Invariant($"{row.Day:dd/MM/yyyy};{row.Stamp:yyyyMMddHHmmss}"), SpellKeys(row));

    private static string SpellKeys(Report row)
    {
        long serial = row.Stamp.Ticks / TimeSpan.TicksPerHour;
        string extension = serial % 50 == 0 ? "-6789" : "";
        return FormattableString.Invariant($"{serial};{serial * 3 / 2};{70_000 + row.Speed}{extension};{row.Day.ToOADate()}");
    }

    private static string Spell(double? number) => number?.ToString("#,0.##", German) ?? "mq";

    private static string[] ListNotes(string path, string[] names)
    {
        var profile = TableProfile.Infer(Table.Open(path, new TableOptions().Under(DataRuleSet.Latest)));
        return [.. profile.Notices.Select(Translate), .. profile.Columns.Select(static column => column.Type.ToName())];

        string Translate(string note) => names.Zip(English).Aggregate(
            Place().Replace(note, ""), static (text, name) => text.Replace(name.First, name.Second, StringComparison.Ordinal));
    }

    private static List<Report> ReadAsTraining(string path)
    {
        Table share = Table.Open(path, WithGaps.Under(DataRuleSet.Latest)).ShareOf(ReadingGroup.Alone);
        List<Report> rows = [];
        ColumnSpec[] members = [.. TableProfile.Infer(share).Columns.SkipLast(Keys).Select(static column => column.ToSpec())];
        foreach (TableBatch batch in share.Read(members))
        {
            rows.AddRange(Enumerable.Range(0, batch.RowCount).Select(row => ToReport([.. batch.Columns.Select(one => one.Numbers[row])])));
        }

        share.Release();
        return rows;
    }

    private static Report ToReport(double[] cells) => new(
        cells[0], (int)cells[1], double.IsNaN(cells[2]) ? null : cells[2], double.IsNaN(cells[3]) ? null : cells[3], (int)cells[4],
        (decimal)cells[5], DateTime.UnixEpoch.AddSeconds(cells[6]),
        DateTime.ParseExact(cells[7].ToString("F0", German), "yyyyMMddHHmmss", CultureInfo.InvariantCulture));

    private static async Task<Report[]> MapAsync(string input, TableOptions reading)
    {
        List<Report> rows = [];
        var options = new MapOptions { Reading = reading, Workers = 1 };
        await new JobRunner().MapAsync<Report, Report>(input, $"{input}.mapped", Keep, options, TestContext.Current.CancellationToken);
        return [.. rows.OrderBy(static row => row.Stamp)];

        Report[] Keep(Report row)
        {
            rows.Add(row);
            return [];
        }
    }

    [GeneratedRegex(@"(?<=: ).*\.csv, line \d+")]
    private static partial Regex Place();

    private string Write(Report[] rows, string[] names, int files, Random random)
    {
        string path = Directory.CreateDirectory(Path.Combine(folder, random.GetHexString(8))).FullName;
        int[] cuts = [0, .. Enumerable.Range(1, Rows - 1).OrderBy(_ => random.Next()).Take(files - 1).Order(), Rows];
        for (int file = 0; file < files; file++)
        {
            IEnumerable<string> lines = rows[cuts[file]..cuts[file + 1]].Select(Spell);
            File.WriteAllLines(Path.Combine(path, $"{file}.csv"), lines.Prepend(string.Join(';', names)));
        }

        return path;
    }

    private sealed record Report(
        [property: Column("Betrag")] double Amount,
        [property: Column("庫存")] int Stock,
        [property: Column("pluie")] double? Rain,
        [property: Column("ветер")] double? Wind,
        [property: Column("velocidade")] int Speed,
        [property: Column("opłata")] decimal Fee,
        [property: Column("päivä")] DateTime Day,
        [property: Column("zaman")] DateTime Stamp);
}
