using Skein.Data.Csv;
using Skein.Data.Preprocessing;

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

    [Fact]
    public void A_model_that_was_stored_without_the_opening_quote_still_finds_its_values()
    {
        Assert.Equal(2, new CategoryEncoder { Name = "x", Values = ["'1'", "-1'"] }.IdOf("'-1'"));
        Assert.Equal(1, new LabelLookup(["'1'", "-1'"]).IndexOf("'-1'"));
    }
}
