using Skein.Core.Notices;

namespace Skein.Data.Tests;

public sealed class ShellWordTests
{
    [Theory]
    [InlineData("größe,a=1", "größe,a=1", "größe,a=1")]
    [InlineData("", "''", "\"\"")]
    [InlineData(@"C:\runs", @"'C:\runs'", @"C:\runs")]
    [InlineData("Price ($)", "'Price ($)'", "\"Price ($)\"")]
    [InlineData("5\" disk", "'5\" disk'", "\"5\"\" disk\"")]
    [InlineData("it's $US", @"'it'\''s $US'", "'it''s $US'")]
    public void Each_system_gets_the_quotes_of_its_shell(string word, string posix, string windows)
    {
        Assert.Equal(posix, ShellWord.Quote(word, isWindows: false));
        Assert.Equal(windows, ShellWord.Quote(word, isWindows: true));
    }

    [Fact]
    public void A_list_repeats_its_option_if_a_name_has_a_comma()
    {
        Assert.Equal("--ignore a,b", ShellWord.QuoteList("--ignore", ["a", "b"]));
        Assert.Equal("--ignore a,b --ignore c", ShellWord.QuoteList("--ignore", ["a,b", "c"]));
    }
}
