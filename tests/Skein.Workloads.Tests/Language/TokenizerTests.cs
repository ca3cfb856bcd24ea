using System.Text;
using Microsoft.ML.Tokenizers;
using Skein.TestKit;
using Skein.Workloads.Language;

namespace Skein.Workloads.Tests.Language;

/// <summary>GPT-2's tokens, against another implementation of it.</summary>
public sealed class TokenizerTests : IDisposable
{
    private static readonly TiktokenTokenizer Reference = TiktokenTokenizer.CreateForModel("gpt2");
    private static readonly TextTokenizer Gpt2 = TextTokenizer.Create("gpt2");
    private readonly string directory = Directory.CreateTempSubdirectory("skein-tokens-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Tier", "Full")]
    public void Tokens_are_those_of_another_implementation()
    {
        Random random = new(3);
        string letters = new([.. Enumerable.Range(0, 2000).Select(_ => "abcdefgh"[random.Next(8)])]);
        string anything = new([.. Enumerable.Range(0, 5000).Select(_ => (char)random.Next(32, 0xD7FF))]);
        string[] texts =
        [
            Bible.Text, letters, anything, new string('a', 3001), new string(' ', 777) + "x", new string('\n', 100),
            "naïve  \n\n\ttext…", "漢字 🙂 <|x|>",
            "one<|endoftext|>two<|endoftext|>", "don't we'll I'M 12345 3.14", "",
        ];
        foreach (string text in texts) Assert.Equal(Reference.EncodeToIds(text), Gpt2.Encode(text));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void A_long_text_without_breaks_takes_little_more_than_linear_time()
    {
        // A quadratic encoder takes an hour for it.
        string text = new('a', 2_000_000);
        IReadOnlyList<int> tokens = Gpt2.Encode(text);
        Assert.Equal(text, Gpt2.Decode(tokens));
        Assert.InRange(tokens.Count, 1, 1_000_000);
    }

    [Fact]
    public async Task A_text_with_a_byte_order_mark_gives_the_tokens_of_its_UTF_8_form()
    {
        string file = Path.Combine(directory, "text");
        var language = new LanguageOptions { TextFile = file, Tokenizer = "bytes", Context = 10 };
        string text = string.Concat(Enumerable.Repeat("Über den Wolken. ", 100));
        foreach (Encoding encoding in (Encoding[])[Encoding.Unicode, Encoding.BigEndianUnicode, Encoding.UTF32, Encoding.UTF8])
        {
            await File.WriteAllTextAsync(file, text, encoding);
            using WorkloadData data = TextWindows.Load(language);
            Assert.Equal([0xC3L, 0x9C, 'b'], data.Train.Features[0, ..3].data<long>().ToArray());
        }

        await File.WriteAllTextAsync(file, $"one\ntwo\n{text}", Encoding.Latin1);
        var error = Assert.Throws<InvalidDataException>(() => TextWindows.Load(language));
        MessageAssert.Names("not UTF-8…line 3…0xDC…--encoding", error.Message);
        using WorkloadData named = TextWindows.Load(language with { Encoding = "windows-1252" });
        Assert.Equal([0xC3L, 0x9C], named.Train.Features[0, 8..10].data<long>().ToArray());

        // These bytes are valid UTF-8, and hardly any is zero.
        await File.WriteAllBytesAsync(file, Encoding.Unicode.GetBytes($"\n{new string('ก', 9000)}"));
        MessageAssert.Names("UTF-16…--encoding", Assert.Throws<InvalidDataException>(() => TextWindows.Load(language)).Message);
    }

    [Theory]
    [InlineData(0)]
    [InlineData(int.MaxValue)]
    public void As_many_tokens_as_nobody_can_wait_for_are_refused(int tokens)
    {
        string message = Assert.Throws<ArgumentException>(new GenerationOptions { Tokens = tokens }.Validate).Message;
        Assert.Contains("from 1 to 1000000", message, StringComparison.Ordinal);
    }
}
