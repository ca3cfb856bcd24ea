using System.Text;
using Skein.Preprocessing.Csv;

namespace Skein.Data.Tests;

/// <summary>Quoting and escaping, compared with the cells that were written.</summary>
public sealed class CsvDialectTests : TableTest
{
    [Theory]
    [InlineData(',', '"', '"', true)]
    [InlineData('\t', '"', '"', true)]
    [InlineData(',', '"', '\\', true)]
    [InlineData('\t', '"', '\\', true)]
    [InlineData('\t', '\0', null, true)]
    [InlineData('|', '\0', null, true)]
    [InlineData(',', '\0', null, false)]
    [InlineData(';', '\'', '\'', false)]
    [InlineData(',', '~', '^', false)]
    [Trait("Tier", "Full")]
    public void Random_cells_are_read_back_on_one_and_three_ranks(char separator, char quote, char? escape, bool isDetected)
    {
        string[] pieces = ["\"", "\"", "\\", "x'", "~", "^", "é", "a b", new('w', 200)];
        if (quote != '\0') pieces = [.. pieces, $"{separator}", "x\ny", "x\r\ny"];
        TableOptions options = isDetected ? new() : new() { Quote = quote, Escape = escape };
        for (int seed = 0; seed < 6; seed++)
        {
            // The first file has several blocks.
            var random = new Random(seed);
            string[][] rows = [.. Enumerable.Range(0, seed == 0 ? 4000 : 40).Select(_ => new[] { Draw(), Draw(), Draw() })];
            IEnumerable<string> lines = rows.Prepend(["a", "b", "c"]).Select(row => string.Join(separator, row.Select(Encode)));
            string path = Write(string.Join(seed % 2 == 0 ? "\n" : "\r\n", lines));

            string[] expected = [.. rows.SelectMany(static row => row)];
            Assert.Equal(expected, Read(path, 1, options).Cells);
            Assert.Equal(expected, Read(path, 3, options).Cells);

            string Draw() => string.Concat(random.GetItems(pieces, random.Next(1, 6)));
        }

        string Encode(string cell) => quote != '\0' && cell.AsSpan().ContainsAny(separator, quote, '\n')
            ? $"{quote}{string.Concat(cell.Select(one => one == quote || one == escape ? $"{escape}{one}" : $"{one}"))}{quote}"
            : cell;
    }

    [Theory]
    [InlineData("a\tb\nx\t\"Best\ny\tfine\nz\t27\"\n", "x|\"Best|y|fine|z|27\"")]
    [InlineData("a\tb\nx\t\"Best\ny\tfine\n", "x|\"Best|y|fine")]
    [InlineData("a\tb\nx\t\"two\nlines\"\ny\t\"z\"\n", "x|two\nlines|y|z")]
    [InlineData("a,b\n\"27\\\"\",x\n\"55\\\", black\",y\n", "27\"|x|55\", black|y")]
    [InlineData("a,b\n\"C:\\\",x\n\"\\\\host\\\",y\n", "C:\\|x|\\\\host\\|y")]
    public void A_few_quotes_decide_the_dialect_even_after_the_first_block(string text, string cells)
    {
        string filler = string.Concat(Enumerable.Repeat($"p{text[1]}{new string('w', 999)}\n", 600));

        Assert.Equal(cells.Split('|'), Read(Write(text), 1).Cells);
        Assert.Equal(cells.Split('|'), Read(Write(text.Insert(4, filler)), 3).Cells[1200..]);
        Assert.Equal(cells.Split('|'), Read(Write(Compress(Encoding.Unicode.GetBytes($"\uFEFF{text}")), "t.csv.gz"), 1).Cells);
    }

    [Theory]
    [InlineData("x,\"Best\ny,fine\nz,27\"\n")]
    [InlineData("x,\"Best\ny,fine\n27\",z\n")]
    public void Rows_between_stray_quotes_get_the_same_note_on_any_ranks(string rows)
    {
        string filler = string.Concat(Enumerable.Repeat($"p,{new string('w', 999)}\n", 300));
        string path = Write($"a,b\n{filler}{rows}{filler}{rows}{filler}");
        var skipping = new TableOptions { SkipBadRows = true };

        string note = Assert.Single(Read(path, 1, skipping).Notes);

        Assert.Matches("t.csv, line 302: .*--quote none", note);
        Assert.Equal([note], Read(path, 3, skipping).Notes);
        Assert.Empty(Read(path, 1, skipping with { Quote = '"' }).Notes);
        Assert.Equal(2 * 906, Read(path, 3, new() { Quote = '\0' }).Cells.Length);
    }

    [Fact]
    public void Earlier_rules_keep_their_rows()
    {
        string path = Write("a\tb\nx\t\"Best\nz\t27\"\n");

        Assert.Equal(["x", "Best\nz\t27"], Read(path, 1, new() { SkipsDialectDetection = true }).Cells);
    }

    [Theory]
    [InlineData(false, "a\tb\nx\t\"Best\"\n", "\"Best\"")]
    [InlineData(false, "a\tb\nx\t\"Be\tst\"\n", "Be\tst")]
    [InlineData(false, "\"a\"\t\"b\"\n\"x\"\t\"Best\"\n", "Best")]
    [InlineData(false, "a\tb\nx\t\"27\"\" tv\"\n", "27\" tv")]
    [InlineData(true, "a\tb\nx\t\"Best\"\ny\t27\" tv\nz\t32\" tv\n", "Best")]
    public void New_rows_keep_the_quoting_of_the_training_data_unless_they_prove_another(bool hasEarlierRules, string rows, string cell)
    {
        string training = Write("a\tb\nx\t\"Best\"\ny\t27\" tv\nz\t32\" tv\n", "train.tsv");
        var table = Table.Open(training, new() { SkipsDialectDetection = hasEarlierRules });
        var stored = TableReading.FromJson(table.RecordReading([]).ToJson());

        Assert.Equal(cell, Read(Write(rows), 1, new() { Trained = stored }).Cells[1]);
    }

    [Fact]
    public void A_model_remembers_the_options_and_other_formats_refuse_them()
    {
        string path = Write("a,b\n\"x\",y\n");
        var options = new TableOptions { Quote = '\0' };
        var stored = TableReading.FromJson(Table.Open(path, options).RecordReading([]).ToJson());

        Assert.Equal(["\"x\"", "y"], Read(path, 1, new() { Trained = stored }).Cells);
        string json = Write("{\"a\":1}\n", "t.jsonl");
        Assert.Matches("t.jsonl .*remove --quote", Assert.Throws<InvalidDataException>(() => Dump(json, options)).Message);
    }

    [Theory]
    [InlineData("ab", null, "--quote must")]
    [InlineData("«", null, "--quote must")]
    [InlineData(null, "n", "--escape must")]
    [InlineData("none", "\\", "--escape applies")]
    public void Unusable_options_are_refused(string? quote, string? escape, string message) =>
        Assert.Matches(message, Assert.Throws<FormatException>(() => new TableOptions().WithQuoting(quote, escape)).Message);

    private static (string[] Cells, string[] Notes) Read(string path, int ranks, TableOptions? options = null)
    {
        (string[] Cells, string[] Notes)[] shares = ThreadGroup.Run(ranks, group =>
        {
            Table table = Table.Open(path, (options ?? new()) with { DefersOpening = true }).ShareOf(group);
            ColumnSpec[] columns = [.. table.ColumnNames.Select(static name => new ColumnSpec(name, ColumnKind.Text))];
            string[] cells =
            [
                .. from batch in table.Read(columns)
                   from row in Enumerable.Range(0, batch.RowCount)
                   from column in batch.Columns
                   select column.Texts[row] ?? "",
            ];
            return (cells, table.GatherFindings().Select(static notice => notice.Text).ToArray());
        });
        return ([.. shares.SelectMany(static share => share.Cells)], shares[0].Notes);
    }
}
