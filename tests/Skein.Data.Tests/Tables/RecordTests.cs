using System.ComponentModel.DataAnnotations.Schema;
using System.Globalization;
using System.Text;
using Skein.Data.Tables.Writing;
using Skein.Preprocessing.Records;
using Skein.TestKit;

namespace Skein.Data.Tests;

/// <summary>Members of records as columns, and output columns as results.</summary>
[Collection(nameof(RunsAlone))]
public sealed class RecordTests
{
    private static readonly Policy Sample = new(
        -1234.50m, 0.1f, Risk.VeryHigh, Risk.Low, true, new(2024, 2, 29), new(2024, 2, 29, 13, 0, 0, TimeSpan.FromHours(2)),
        new(1970, 1, 2, 0, 0, 0, DateTimeKind.Utc), TimeSpan.FromMinutes(1.5), new("00000000-0000-0000-0000-0000000000ab"), "a", [1, 2.5f]);

    private enum Risk { Low, VeryHigh }

    [Fact]
    public void Members_become_the_same_cells_in_every_culture_and_when_boxed()
    {
        var german = (CultureInfo)CultureInfo.InvariantCulture.Clone();
        (german.NumberFormat.NumberDecimalSeparator, german.NumberFormat.NegativeSign) = (",", "\u2212");
        german.DateTimeFormat.ShortDatePattern = "dd.MM.yyyy";
        CultureInfo before = CultureInfo.CurrentCulture;
        CultureInfo.CurrentCulture = german;
        try
        {
            string?[] expected =
            [
                "-1234.5", "0.1", "VeryHigh", "Low", "true", "2024-02-29", "2024-02-29T13:00:00.0000000+02:00",
                "1970-01-02T00:00:00.0000000Z", "90", "00000000-0000-0000-0000-0000000000ab", "a", "[1,2.5]",
            ];
            Assert.Equal(expected, RecordType<Policy>.Shared.Members.Select(static member => member.Text(Sample)));
            Assert.Equal(expected, new RecordType<object>(typeof(Policy)).Members.Select(static member => member.Text(Sample)));
            Assert.Equal(expected, typeof(Policy).GetProperties().Select(static member => RecordValues.TextOf(member.GetValue(Sample))));
        }
        finally
        {
            CultureInfo.CurrentCulture = before;
        }
    }

    [Fact]
    public void Numbers_and_dates_are_read_without_allocation()
    {
        RecordMember<Policy>[] members = RecordType<Policy>.Shared.Bind(["premium", "is_new", "Signed", "seen", "wait", "risk", "id"]);
        Assert.Equal([-1234.5, 1, 1709204400, 86400, 90], members[..5].Select(static member => member.Number(Sample)));
        Assert.Equal([null, 120, 0], members[1..4].Select(static member => member.Offset(Sample)));
        Assert.Equal(double.NaN, members[0].Number(Sample with { Premium = null }));

        char[] buffer = new char[RecordValues.BufferLength];
        // Unoptimized code of the base library boxes some values that it formats.
        RecordMember<Policy> risk = members[5], area = RecordType<Policy>.Shared.Find("share")!;
        Read();
        long before = GC.GetAllocatedBytesForCurrentThread();
        Read();
        Assert.Equal(before, GC.GetAllocatedBytesForCurrentThread());

        void Read()
        {
            for (int at = 1; at < 5; at++) members[at].Number(Sample);
            risk.Text(Sample, buffer);
            area.Number(Sample);
        }
    }

    [Fact]
    public void Structs_fields_base_types_and_attributes_give_columns()
    {
        Assert.Equal(["3", "x"], RecordType<Point>.Shared.Members.Select(static member => member.Text(new Point(3, "x"))));
        Assert.Equal(["Id", "full name", "Age"], RecordType<Person>.Shared.Members.Select(static member => member.Name));
        Assert.Equal(["7", "Ada", "36"], RecordType<Person>.Shared.Members.Select(static member => member.Text(new Person())));
        var absent = Assert.Throws<InvalidDataException>(static () => RecordType<Person>.Shared.Bind(["age", "Secret", "height"]));
        MessageAssert.Names("Person…'Secret'…'height'", absent.Message);
    }

    [Fact]
    public void Outputs_fill_values_records_and_classes()
    {
        string[] columns = ["prediction", "probability_low", "probability_very high"];
        object?[] values = ["very high", 0.25f, 0.75];
        Assert.Equal(Risk.VeryHigh, new ResultType<Risk>(columns).Create(values));
        Verdict verdict = new ResultType<Verdict>(columns).Create(values);
        Assert.Equal((Risk.VeryHigh, 0.25m, 0.75f), (verdict.Risk, verdict.ProbabilityLow, verdict.Probabilities["very high"]));
        Assert.True(new ResultType<bool>(["prediction"]).Create(["yes"]));
        Assert.Equal(3, new ResultType<int>(["prediction"]).Create([2.6f]));
        Assert.Equal(0.1, new ResultType<double>(["prediction"]).Create([0.1f]));
        Assert.Equal(new DateOnly(2024, 3, 1), new ResultType<DateOnly>(["prediction"]).Create(["2024-03-01T00:00:00+02:00"]));
        Assert.Equal(new Point(1, "a"), new ResultType<Point>(["name", "x"]).Create(["a", "1"]));

        MessageAssert.Names("'X'…'prediction'", Assert.Throws<InvalidDataException>(() => new ResultType<Point>(columns)).Message);
        var unknown = Assert.Throws<InvalidDataException>(() => new ResultType<Risk>(columns).Create(["medium", 0f, 0f]));
        MessageAssert.Names("'medium'…Risk", unknown.Message);
        Assert.Throws<InvalidDataException>(static () => new ResultType<bool>(["prediction"]).Create([0.4f]));
    }

    [Fact]
    public void Any_text_is_read_back_unchanged_and_errors_name_its_row()
    {
        string?[] texts = ["NA", "two\nlines", "=1+1", " padded ", "say \"hi\", twice", null, "Total", "bad"];
        using var stream = new MemoryStream();
        var writer = new CsvRecordWriter<object>(stream, ignored: []);
        foreach (string? text in texts)
        {
            writer.Add(new Dictionary<string, object?> { ["text"] = text, ["n"] = text == "bad" ? text : null });
        }

        writer.Flush();

        byte[] bytes = stream.ToArray();
        var table = Table.FromFiles("t.csv", [new("t.csv", bytes.Length, () => new MemoryStream(bytes))], new() { HasHeader = true });
        Assert.Equal(texts, table.Read(new ColumnSpec("text", ColumnKind.Text)).SelectMany(static batch => batch[0].Texts.ToArray()));
        var error = Assert.Throws<InvalidDataException>(() => table.Read(new ColumnSpec("n", ColumnKind.Number)).Count());
        Assert.StartsWith("row 8, column 'n'", writer.Explain(error.Message, "t.csv"), StringComparison.Ordinal);
    }

    [Fact]
    public void A_member_that_no_cell_can_hold_is_refused_unless_it_is_ignored()
    {
        var row = new { A = 1, Photo = new byte[1], Owner = new Person() };
        MessageAssert.Names("'Owner'…Person…Ignore", Assert.Throws<InvalidDataException>(() => Write(["photo"])).Message);
        Assert.Equal("\uFEFFA,Photo,Owner\n1,,\n", Write(["photo", "owner"]));
        Assert.Equal("\uFEFFA\n1\n", Write(null));

        string Write(string[]? ignored)
        {
            using var stream = new MemoryStream();
            var writer = new CsvRecordWriter<object>(stream, ignored);
            writer.Add(row);
            writer.Flush();
            return Encoding.UTF8.GetString(stream.ToArray());
        }
    }

    private sealed record Policy(
        decimal? Premium, float Share, Risk Risk, Risk? Earlier, bool IsNew, DateOnly Start, DateTimeOffset Signed, DateTime? Seen,
        TimeSpan Wait, Guid Id, string? Name, float[] Vector);

    private readonly record struct Point(int X, string Name);

    private sealed record Verdict([property: Column("prediction")] Risk Risk, IReadOnlyDictionary<string, float> Probabilities)
    {
        public decimal ProbabilityLow { get; init; }
    }

    private class Entity
    {
        public long Id { get; set; } = 7;
    }

    private sealed class Person : Entity
    {
        public int Age = 36;

        [Column("full name")]
        public string Name { get; set; } = "Ada";

        [NotMapped]
        public string Secret { get; set; } = "";
    }
}
