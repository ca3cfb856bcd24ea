using System.Globalization;
using Apache.Arrow.Types;
using Skein.Data.Tables.Inference;
using Skein.Data.Tables.Series;
using Skein.Data.Tables.Writing;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Series;

namespace Skein.Data.Tests;

/// <summary>Times of day, durations, and the spellings of dates and months. pandas agrees with the expected values.</summary>
public sealed class TimeSpellingTests : TableTest
{
    [Theory]
    [InlineData("14:35:07", 52_507)]
    [InlineData("0:12:41", 761)]
    [InlineData("14:35", 52_500)]
    [InlineData("14:35:07.25", 52_507.25)]
    [InlineData("14:35:07+01", 52_507)]
    [InlineData("2:35 PM", 52_500)]
    [InlineData("12:05:00 a.m.", 300)]
    [InlineData("12pm", 43_200)]
    [InlineData("26:10:00", 94_200)]
    [InlineData("-00:05:00", -300)]
    [InlineData("1:23.456", 83.456)]
    [InlineData("1.02:10:00", 94_200)]
    [InlineData("+01 02:10:00.000000", 94_200)]
    [InlineData("1 day, 2:10:00", 94_200)]
    [InlineData("-1 days +23:50:00", -600)]
    [InlineData("P1DT2H10M", 94_200)]
    [InlineData("PT40000000M", 2_400_000_000)]
    [InlineData("1899-12-31T14:35:07", 52_507)]
    [InlineData("16:9", double.NaN)]
    [InlineData("12:61:00", double.NaN)]
    [InlineData("13:00 PM", double.NaN)]
    [InlineData("09:00-17:00", double.NaN)]
    [InlineData("P1D", double.NaN)]
    public void Times_are_seconds(string cell, double expected)
    {
        CellConverter.ReadSeconds(cell, parser: null, out double seconds);

        Assert.Equal(expected, seconds);
    }

    [Fact]
    public void The_text_of_a_TimeSpan_or_TimeOnly_has_its_exact_seconds()
    {
        var random = new Random(1);
        for (int draw = 0; draw < 200; draw++)
        {
            var duration = TimeSpan.FromMicroseconds(random.NextInt64(-200_000_000_000, 200_000_000_000));
            var time = new TimeOnly(random.Next(86_400) * TimeSpan.TicksPerSecond);

            Assert.Equal(duration.TotalSeconds, Read(duration.ToString("c")));
            Assert.Equal(duration.TotalSeconds, Read(TimeText.Format(duration.TotalSeconds)));
            Assert.Equal(time.ToTimeSpan().TotalSeconds, Read(time.ToString("h:mm:ss tt", CultureInfo.InvariantCulture)));
        }

        static double Read(string text) => TimeText.TryParse(text, out double seconds) ? seconds : double.NaN;
    }

    [Theory]
    [InlineData("31.01.24", "2024-01-31", null)]
    [InlineData("1.2.99 14:35", "1999-02-01T14:35:00", null)]
    [InlineData("31-01-24", "2024-01-31", null)]
    [InlineData("31-JAN-24 02.35.07.000000 PM", "2024-01-31T14:35:07", null)]
    [InlineData("31-JAN-24 12.35.07.500000000 AM -05:00", "2024-01-31T05:35:07.5", -300)]
    [InlineData("2024-01-31-14.35.07.000000", "2024-01-31T14:35:07", null)]
    [InlineData("31JAN2024:14:35:07", "2024-01-31T14:35:07", null)]
    [InlineData("31/Jan/2024:14:35:07 +0100", "2024-01-31T13:35:07", 60)]
    [InlineData("Jan  5 2024  2:35PM", "2024-01-05T14:35:00", null)]
    [InlineData("Wednesday, January 31st, 2024 at 2:35 PM", "2024-01-31T14:35:00", null)]
    [InlineData("Wed Jan 31 14:35:07 +0000 2024", "2024-01-31T14:35:07", 0)]
    [InlineData("20240131T143507Z", "2024-01-31T14:35:07", 0)]
    [InlineData("2024年1月31日", "2024-01-31", null)]
    [InlineData("Jan-19", "2019-01-01", null)]
    [InlineData("September 2019", "2019-09-01", null)]
    [InlineData("02/2019", "2019-02-01", null)]
    [InlineData("2019-02", "2019-02-01", null)]
    [InlineData("2019M02", "2019-02-01", null)]
    [InlineData("Q2 2010", "2010-04-01", null)]
    [InlineData("2010-Q3", "2010-07-01", null)]
    [InlineData("4Q10", "2010-10-01", null)]
    [InlineData("H2 2019", "2019-07-01", null)]
    [InlineData("2020-W53", "2020-12-28", null)]
    public void Dates_and_periods_are_read(string cell, string expected, int? offset)
    {
        Assert.Equal(expected, DateText.Format(DateText.Parse(cell).DayFirst));
        Assert.Equal(offset, DateText.OffsetOf(cell));
    }

    [Theory]
    [InlineData("30.02.24")]
    [InlineData("31-JAN-24 13.35.07 PM")]
    [InlineData("19-Jan")]
    [InlineData("01/19")]
    [InlineData("1234-05")]
    [InlineData("Market 2019")]
    [InlineData("20240131-000123")]
    [InlineData("2021-W53")]
    public void Other_texts_are_no_dates(string cell) => Assert.Equal((double.NaN, double.NaN), DateText.Parse(cell));

    [Theory]
    [InlineData("2024-01-31", true)]
    [InlineData("01.2019", true)]
    [InlineData("14:35:07", false)]
    [InlineData("1.5", false)]
    [InlineData("1.2019", null)]
    [InlineData("1899-12-31T14:35:07", null)]
    public void A_device_tells_dates_from_numbers_by_a_clear_cell(string cell, bool? expected) =>
        Assert.Equal(expected, DateSpellings.IsDateRatherThanNumber(cell));

    [Theory]
    [InlineData("14:35:07 26:10:00", "number / 52507 / 94200", "read as seconds")]
    [InlineData("12:41 1:02:03", "number / 45660 / 3723", "12:41 is hours and minutes")]
    [InlineData("59.8 1:02.3 1:05.1", "number / 59.8 / 62.3 / 65.1", "like its plain numbers (1)")]
    [InlineData("1 2 16:10", "category / 1 / 2 / 16:10", "mixes plain numbers with times")]
    [InlineData("Dec-49 Jan-50", "category / Dec-49 / Jan-50", "the century of 'Dec-49' is unclear")]
    [InlineData("1899-12-31 1899-12-31T00:12:41", "number / 0 / 761", "read as seconds")]
    [InlineData("1900-01-01 2024-01-31", "datetime / 1900-01-01 / 2024-01-31", null)]
    [InlineData("01.02.24 01.03.24", "datetime / 2024-02-01 / 2024-03-01", null)]
    [InlineData("09.2019 10.2020", "datetime / 2019-09-01 / 2020-10-01", null)]
    [InlineData("Dec-99 Jan-00", "datetime / 1999-12-01 / 2000-01-01", "months from 1999-12 to 2000-01")]
    [InlineData("Jan-01 Jan-31", "category / Jan-01 / Jan-31", "--column date:datetime")]
    [InlineData("24.01.01 24.01.31", "category / 24.01.01 / 24.01.31", "may be a day")]
    [InlineData("1.2.10 1.3.11", "category / 1.2.10 / 1.3.11", "may be a version")]
    [InlineData("45292 45322", "number / 45292 / 45322", "serial dates from 2024-01-01 to 2024-01-31")]
    public void A_column_gets_its_type_and_a_note_on_what_is_ambiguous(string cells, string expected, string? note)
    {
        var table = Table.Open(WriteColumn(cells));

        Assert.Equal($"date:{expected}", Dump(table));
        IReadOnlyList<string> notes = TableProfile.Infer(table).Notices;
        if (note is null) Assert.Empty(notes);
        else Assert.Contains(note, Assert.Single(notes), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("14:35:07 00:12:41", ColumnType.Number, ColumnType.Number)]
    [InlineData("14:35:07 00:12:41", ColumnType.DateTime, ColumnType.Number)]
    [InlineData("Jan-01 Jan-31", ColumnType.DateTime, ColumnType.DateTime)]
    public void A_given_type_accepts_the_spellings(string cells, ColumnType given, ColumnType expected)
    {
        var profile = TableProfile.Infer(Table.Open(WriteColumn(cells)), new Dictionary<string, ColumnType> { ["date"] = given });

        Assert.Equal((expected, 0), (profile.Columns[0].Type, profile.Columns[0].Missing));
    }

    [Theory]
    [InlineData("14:35:07 00:12:41", ColumnType.Category)]
    [InlineData("2019-01 2019-02", ColumnType.Category)]
    [InlineData("09.2019 10.2020", ColumnType.Number)]
    [InlineData("1899-12-31 1899-12-31T00:12:41", ColumnType.DateTime)]
    public void Earlier_rules_keep_their_types(string cells, ColumnType expected)
    {
        var table = Table.Open(WriteColumn(cells), new() { SkipsTimeSpellings = true });

        Assert.Equal(expected, TableProfile.Infer(table).Columns[0].Type);
    }

    [Theory]
    [InlineData("12:30")]
    [InlineData("1900-01-01")]
    public void A_stray_time_among_numbers_is_a_bad_cell(string stray)
    {
        string path = WriteColumn($"{stray} 1.5 2 3 4");

        AssertRefused(path, "line 2", $"'{stray}' is a time, but the column holds plain numbers");
        Assert.Equal("date:number / 1.5 / 2 / 3 / 4", Dump(path, new() { SkipBadRows = true }));
        Assert.False(CellValues.TryNumber(stray, new NumberParser(), out _));
    }

    [Fact]
    public void A_model_reads_times_only_in_a_column_that_had_them()
    {
        TableReading plain = TableProfile.Infer(Table.Open(WriteColumn("1 2"))).Reading;
        TableReading times = TableProfile.Infer(Table.Open(WriteColumn("0:01 0:02"))).Reading;

        Assert.Throws<InvalidDataException>(() => Read("12:30", plain));
        Assert.Equal([1, 2, 45_000], Read("1 2 12:30", times));
        Assert.NotNull(CellConverter.ReadNumber("12:30", isString: true, plain.Find("date"), out _));
        Assert.Null(new TimeColumn("step").Parse("12:30"));

        double[] Read(string cells, TableReading trained) => Table.Open(WriteColumn(cells), new() { Trained = trained })
            .Read(new ColumnSpec("date", ColumnKind.Number)).Single()[0].Numbers.ToArray();
    }

    [Theory]
    [InlineData("14:35 2:35:07PM", "14:35:00 14:35:07", ArrowTypeId.Time64)]
    [InlineData("P1DT2H10M 0:00:01.25", "26:10:00 00:00:01.25", ArrowTypeId.Duration)]
    [InlineData("-PT1H30M 0:05", "-01:30:00 00:05:00", ArrowTypeId.Duration)]
    public void Converted_times_stay_times(string cells, string expected, ArrowTypeId type)
    {
        string parquet = Convert(WriteColumn(cells), "t.parquet");

        Assert.Equal(type, DeclaredTypes.Gather(Table.Open(parquet), ["date"])[0]!.Id);
        Assert.Equal(["date", .. expected.Split(' ')], File.ReadAllLines(Convert(parquet, "out.csv")));
        Assert.Equal(expected.Split(' ').Select(static time => $"{{\"date\":\"{time}\"}}"), File.ReadLines(Convert(parquet, "out.jsonl")));

        string Convert(string path, string name)
        {
            var table = Table.Open(path);
            TableWriter.Convert(table, TableProfile.Infer(table), Path.Join(Folder, name));
            return Path.Join(Folder, name);
        }
    }

    [Fact]
    public void Earlier_rules_skip_the_dates_that_they_could_not_read()
    {
        string path = WriteColumn("2024-01-01 2024-01-02 31.01.24 2024-01-03 2024-01-04");

        Assert.Equal(1, TableProfile.Infer(Table.Open(path, new() { SkipsTimeSpellings = true, SkipBadRows = true })).SkippedRows);
    }

    [Fact]
    public void Times_that_a_program_declares_as_strings_are_numbers()
    {
        var table = Table.Open(WriteColumn("14:35:07 00:12:41"), new() { Strings = ["date"] });

        Assert.Equal(761, TableProfile.Infer(table).Columns[0].Min);
    }

    [Fact]
    public void Days_without_a_year_are_refused_as_the_time_of_a_series()
    {
        var table = Table.Open(WriteColumn("Jan-01 Jan-31 Feb-01"));

        var error = Assert.Throws<InvalidDataException>(() => SeriesRows.InferTime(table, "date", new Dictionary<string, ColumnType>()));

        Assert.Contains("--column date:datetime", error.Message, StringComparison.Ordinal);
    }

    private string WriteColumn(string cells) => Write($"date\n{cells.Replace(' ', '\n')}\n");
}
