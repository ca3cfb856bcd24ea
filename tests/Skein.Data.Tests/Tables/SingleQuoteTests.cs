using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Tables.Writing;
using Skein.Preprocessing.Csv;

namespace Skein.Data.Tests;

public sealed class SingleQuoteTests : TableTest
{
    [Fact]
    public void Quoted_values_keep_both_quotes_and_escaped_formulas_lose_theirs()
    {
        string file = Path.Combine(Folder, "rows.csv");
        File.WriteAllLines(file, ["x,label", "1,'-1'", "2,'1'", "3,'+'", "4,'-inf-5'", "5,'=A1", "6,'=f|'a'"]);

        Column labels = Table.Open(file).Read(new ColumnSpec("label", ColumnKind.Text)).Single()[0];

        Assert.Equal("'-1' '1' '+' '-inf-5' =A1 =f|'a'", string.Join(' ', labels.Texts));
    }

    [Theory]
    [InlineData("x,label", "'-1'", true, "-1'")]
    [InlineData("\"x\",\"label\"", "\"'-1'\"", false, "'-1'")]
    [InlineData("x,label", "''-1'", false, "'-1'")]
    public void Earlier_rules_drop_the_quote_but_other_writers_do_not(string header, string cell, bool isEarlier, string expected)
    {
        string file = Path.Combine(Folder, "rows.csv");
        File.WriteAllLines(file, [header, $"1,{cell}"]);

        var table = Table.Open(file, new() { DropsOpeningQuotes = isEarlier });

        Assert.Equal(expected, table.Read(new ColumnSpec("label", ColumnKind.Text)).Single()[0].Texts[0]);
    }

    [Fact]
    public void Texts_with_apostrophes_survive_a_round_trip()
    {
        string[] texts = ["-1'", "'-1'", "''-1'", "-1''", "'-1", "-1,5'", "'-1,5'", "@al rockin'", "=\"a\"'", "'+'", "+'", "'", "''"];
        (string file, var spec) = (Path.Combine(Folder, "rows.csv"), new ColumnSpec("a, b", ColumnKind.Text));
        using (FileStream stream = File.Create(file)) CsvOutput.Write(stream, ',', [spec], [[Column.FromTexts(spec.Name, texts)]], null);

        Assert.Equal(string.Join(' ', texts), string.Join(' ', Table.Open(file, new() { Separator = ',' }).Read(spec).Single()[0].Texts));
        Assert.DoesNotContain(File.ReadLines(file), static line => line.TrimStart('"') is ['=' or '+' or '-' or '@', ..]);
    }

    [Fact]
    public void A_model_that_was_stored_without_the_opening_quote_still_finds_its_values()
    {
        Assert.Equal(2, new CategoryEncoder { Name = "x", Values = ["'1'", "-1'"] }.IdOf("'-1'"));
        Assert.Equal(1, new LabelLookup(["'1'", "-1'"]).IndexOf("'-1'"));
    }
}
