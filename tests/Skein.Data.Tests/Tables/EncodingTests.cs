using System.Text;

namespace Skein.Data.Tests;

/// <summary>Text is UTF-8, or what its byte order mark or the option says.</summary>
public sealed class EncodingTests : TableTest
{
    private const string Towns = "town:category|rent:number / Łódź|1 / Gdańsk|2";

    private static readonly Dictionary<string, string> Files = new()
    {
        ["t.csv"] = "town,rent\nŁódź,1\nGdańsk,2\n",
        ["t.jsonl"] = "\n{\"town\":\"Łódź\",\"rent\":1}\n{\"town\":\"Gdańsk\",\"rent\":2}\n",
        ["t.json"] = "[\n{\"town\":\"Łódź\",\"rent\":1},\n{\"town\":\"Gdańsk\",\"rent\":2}]",
    };

    private static readonly Encoding Polish = CodePagesEncodingProvider.Instance.GetEncoding(1250)!;

    [Theory]
    [InlineData("utf-8")]
    [InlineData("utf-16")]
    [InlineData("utf-16BE")]
    [InlineData("utf-32")]
    [InlineData("utf-32BE")]
    public void A_byte_order_mark_decides_even_against_the_option(string encoding)
    {
        foreach ((string name, string text) in Files)
        {
            byte[] bytes = Encoding.GetEncoding(encoding).GetBytes($"\uFEFF{text}");
            Assert.Equal(Towns, Dump(Write(bytes, name)));
            Assert.Equal(Towns, Dump(Write(Compress(bytes), $"{name}.gz"), new() { Encoding = "windows-1250" }));
        }
    }

    [Theory]
    [InlineData("t.csv")]
    [InlineData("t.jsonl")]
    [InlineData("t.json")]
    public void A_code_page_is_refused_until_it_is_named(string name)
    {
        string path = Write(Polish.GetBytes(Files[name]), name);

        AssertRefused(path, $"{path} is not UTF-8: line 2 has the byte 0xA3", "property Encoding", "--encoding", "needs windows-1252");
        Assert.Equal(Towns, Dump(path, new() { Encoding = "windows-1250" }));
    }

    [Fact]
    public void A_program_is_told_its_own_property_and_the_flag()
    {
        string path = Write(Polish.GetBytes(Files["t.csv"]));

        var error = Assert.Throws<InvalidDataException>(() => Skein.Data.Prediction.PredictionBoundary.Run(null, _ => Dump(path)));

        Assert.Contains("with the property Table.Encoding or --encoding (such as", error.Message, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("utf-16le")]
    [InlineData("utf-16be")]
    public void UTF_16_without_a_mark_is_refused_until_it_is_named(string encoding)
    {
        foreach ((string name, string text) in Files)
        {
            string path = Write(Encoding.GetEncoding(encoding).GetBytes(text), name);
            AssertRefused(path, "zero byte", "--encoding", encoding);
            Assert.Equal(Towns, Dump(path, new() { Encoding = encoding }));
        }
    }

    [Theory]
    [InlineData("t.csv", "a,b\n", "{0},{1}\n", 1)]
    [InlineData("t.csv", "a,b\n", "{0},{1}\n", 3)]
    [InlineData("t.csv", "\uFEFFa,b\n", "{0},{1}\n", 3)]
    [InlineData("t.jsonl", "\n", "{{\"a\":{0},\"b\":\"{1}\"}}\n", 3)]
    public void A_late_byte_is_named_by_its_line_on_any_ranks(string name, string header, string format, int ranks)
    {
        string rows = string.Concat(Enumerable.Range(0, 3000).Select(row => FormatRow(row, new string('ż', 150))));
        string path = Write([.. Encoding.UTF8.GetBytes(header + rows), .. Polish.GetBytes(FormatRow(0, "Łódź"))], name);

        string[] messages = ThreadGroup.Run(ranks, group => Assert.Throws<InvalidDataException>(
            () => TableProfile.Infer(Table.Open(path, new() { DefersOpening = true }).ShareOf(group))).Message);

        Assert.All(messages, static message => Assert.Contains("line 3002 has the byte 0xA3", message, StringComparison.Ordinal));

        string FormatRow(int number, string text) => string.Format(System.Globalization.CultureInfo.InvariantCulture, format, number, text);
    }

    [Theory]
    [InlineData("utf-16", new byte[] { 0x00, 0xDC, 0x0A, 0x00 })]
    [InlineData("shift_jis", new byte[] { 0x81, 0x0A })]
    public void Invalid_bytes_of_a_named_encoding_are_not_replaced(string name, byte[] invalid)
    {
        Encoding encoding = CodePagesEncodingProvider.Instance.GetEncoding(name) ?? Encoding.GetEncoding(name);
        string path = Write([.. encoding.GetBytes($"a,b\n{string.Concat(Enumerable.Repeat("1,上野\n", 2000))}2,"), .. invalid]);

        string message = Assert.Throws<InvalidDataException>(() => Dump(path, new() { Encoding = name })).Message;

        Assert.Contains("line 2002 has the byte", message, StringComparison.Ordinal);
    }
}
