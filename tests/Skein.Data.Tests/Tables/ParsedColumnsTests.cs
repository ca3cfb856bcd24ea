using System.Globalization;
using Skein.Data.Storage;
using Skein.Data.Tables.Writing;
using Skein.Preprocessing.Csv;

namespace Skein.Data.Tests;

[Trait("Kind", "Numeric")]
public sealed class ParsedColumnsTests : TableTest
{
    [Theory]
    [InlineData('.')]
    [InlineData(',')]
    public void Numbers_keep_their_spelling_and_are_correctly_rounded(char mark)
    {
        var random = new Random(1);
        string[] cells = ["-0", "0.0", "9007199254740993", "4503599627370497.5", "1e-05", "+1", .. Enumerable.Range(0, 20_000).Select(_ =>
        {
            string digits = random.GetString("0123456789", random.Next(2) == 0 ? 17 : random.Next(1, 20));
            string[] forms = [digits, digits.Insert(random.Next(digits.Length + 1), "."), $"0.{new string('0', random.Next(6))}{digits}"];
            return (random.Next(2) == 0 ? "-" : "") + forms[random.Next(3)];
        })];
        string[] written = [.. cells.Select(cell => cell.Replace('.', mark))];
        Table share = Table.Open(Write(string.Join("\nx;", ["a;b", .. written])), new() { DecimalMark = mark }).ShareOf(ReadingGroup.Alone);
        TableBatch[] batches = [.. share.Read(new("b", ColumnKind.Number), new("b", ColumnKind.Text))];
        Assert.Equal(written, batches.SelectMany(static batch => batch[1].Texts.ToArray()));
        Assert.Equal(
            cells.Select(static cell => double.Parse(cell, CultureInfo.InvariantCulture)).Select(BitConverter.DoubleToInt64Bits),
            batches.SelectMany(static batch => batch[0].Numbers.ToArray()).Select(BitConverter.DoubleToInt64Bits));
    }

    [Theory]
    [InlineData("t.csv", null)]
    [InlineData("t.csv", 0)]
    [InlineData("t.jsonl", 0)]
    [InlineData("t.parquet", null)]
    [InlineData("t.parquet", 0)]
    public void Later_passes_need_no_file_until_the_columns_are_released(string name, int? memory)
    {
        Table table = Table.FromColumns(
            Column.FromNumbers("x", [-1.5, double.NaN, 2]), Column.FromTexts("label", ["a\nb", "NA", null]),
            Column.FromVectors("v", [[1, 2], null, []]), Column.FromIntegers("id", [long.MaxValue, null, -3]));
        string path = Path.Join(Folder, name);
        TableWriter.Convert(table, TableProfile.Infer(table), path);
        Table share = Table.Open(path, new() { KeptBytes = memory }).ShareOf(ReadingGroup.Alone);
        string place = LastPlace();
        Assert.Equal(Dump(table), Dump(share));
        File.Delete(path);
        Assert.Equal((Dump(table), place), (Dump(share), LastPlace()));
        share.Release();
        Assert.Throws<FileNotFoundException>(LastPlace);

        string LastPlace() => share.Read(new ColumnSpec("label", ColumnKind.Text)).Last().Locate(2);
    }

    [Theory]
    [InlineData("t.csv", null)]
    [InlineData("t.csv", 0)]
    [InlineData("t.parquet", null)]
    [Trait("Tier", "Full")]
    public void Long_texts_are_read_again_instead_of_kept(string name, int? memory)
    {
        string[] texts = [.. Enumerable.Range(0, 200).Select(static row => new string('x', row < 20 ? 1 : 20_000) + row)];
        double[] numbers = [.. texts.Select(static (_, row) => row + 0.5)];
        string path = Path.Join(Folder, name);
        TableWriter.Write(
            path, [new("text", ColumnKind.Text), new("x", ColumnKind.Number)],
            [[Column.FromTexts("text", texts), Column.FromNumbers("x", numbers)]]);
        Table share = Table.Open(path, new() { KeptBytes = memory }).ShareOf(ReadingGroup.Alone);

        for (int pass = 0; pass < 3; pass++)
        {
            TableBatch[] batches = [.. share.Read(new("text", ColumnKind.Text), new("x", ColumnKind.Number))];
            Assert.Equal(texts, batches.SelectMany(static batch => batch[0].Texts.ToArray()));
            Assert.Equal(numbers, batches.SelectMany(static batch => batch[1].Numbers.ToArray()));
        }

        Assert.InRange(share.ParsedBytes, 0, 1_200_000);
        File.Delete(path);
        Assert.Equal(numbers, share.Read(new ColumnSpec("x", ColumnKind.Number)).SelectMany(static batch => batch[0].Numbers.ToArray()));
    }

    [Theory]
    [InlineData(3)]
    [InlineData(900)]
    [InlineData(1020)]
    public void The_mean_is_exact_when_values_cancel(int exponents)
    {
        var random = new Random(2);
        double[] half = [.. Enumerable.Range(0, 2047).Select(_ => Math.ScaleB(random.NextDouble(), random.Next(-exponents, exponents)))];
        double[] values = [.. half, 0, 1e-320 * 4096, .. half.Select(static value => -value)];
        random.Shuffle(values);
        Assert.Equal(1e-320, TableProfile.Infer(Table.FromColumns(Column.FromNumbers("x", values))).Columns[0].Mean);
    }

    [Theory]
    [InlineData("2024-02-29", 1709164800)]
    [InlineData("2024-02-29 23:59:58", 1709251198)]
    [InlineData("1969-12-31T00:00:01Z", -86399)]
    [InlineData("2023-02-29", double.NaN)]
    [InlineData("2024-01-01 10:60:00", double.NaN)]
    [InlineData("2o24-01-01", double.NaN)]
    public void Only_valid_ISO_dates_are_read(string text, double seconds) => Assert.Equal((seconds, seconds), DateText.Parse(text));
}
