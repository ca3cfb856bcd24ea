using Skein.Data.Images;
using Skein.TestKit;

namespace Skein.Data.Tests;

/// <summary>A pattern leaves out the files that match it in another letter case, and says so.</summary>
public sealed class PatternCaseTests : TableTest
{
    [Theory]
    [InlineData("Daten/*.csv", "1 file…Daten…TEIL 2.CSV")]
    [InlineData("**/*.csv", "2 files…TEIL 2.CSV")]
    [InlineData("*/teil*", "2 files…TEIL 2.CSV")]
    public void A_table_names_them(string pattern, string expected)
    {
        Write("x\n1\n", "Daten/teil 1.csv");
        Write("x\n2\n", "Daten/TEIL 2.CSV");
        Write("x\n3\n", "Mehr/Teil 3.Csv");
        Write("x\n4\n", "Daten/.HIDDEN.CSV");

        Table table = Table.Open(Path.Join(Folder, pattern));

        Assert.EndsWith(" / 1", Dump(table), StringComparison.Ordinal);
        MessageAssert.Names($"{expected}…letter case", Assert.Single(table.Notices));
    }

    [Theory]
    [InlineData("")]
    [InlineData("*")]
    [InlineData("*.???")]
    public void A_path_that_takes_every_case_has_no_note(string pattern)
    {
        Write("x\n1\n", "teil 1.csv");
        Write("x\n2\n", "TEIL 2.CSV");
        Assert.Empty(Table.Open(Path.Join(Folder, pattern)).Notices);
    }

    [Fact]
    public void A_pattern_without_a_match_names_them_in_its_error()
    {
        Write("x\n2\n", "TEIL 2.CSV");
        Write("", "cat/2.PNG");
        MessageAssert.Names(
            "TEIL 2.CSV…letter case", Assert.Throws<FileNotFoundException>(() => Table.Open(Path.Join(Folder, "*.csv"))).Message);
        MessageAssert.Names(
            "2.PNG…letter case", Assert.Throws<FileNotFoundException>(() => ImageSet.Open(Path.Join(Folder, "*/*.png"))).Message);
    }

    [Fact]
    public void Images_name_them()
    {
        Write("", "cat/1.png");
        Write("", "cat/2.PNG");
        List<Notice> notices = [];

        Assert.Single(ImageSet.Open(Path.Join(Folder, "*", "*.png"), groupColumn: null, notify: notices.Add));

        MessageAssert.Names("1 file…2.PNG…letter case", Assert.Single(notices).Text);
    }
}
