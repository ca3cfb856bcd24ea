namespace Skein.Data.Tests;

public sealed class NgramTests
{
    [Theory]
    [InlineData("Not BAD!", "not|#<not|#not>|bad|not bad|#<bad|#bad>|!|bad !")]
    [InlineData(" ok\n#", "ok|#|ok #")]
    [InlineData("好吃", "好|吃|好 吃")]
    [InlineData("a𝐛c", "a𝐛c")]
    [InlineData(" ", "")]
    public void A_text_gives_words_pairs_and_pieces(string text, string expected)
    {
        List<string> ngrams = [];
        var reader = new NgramReader(text, new char[NgramReader.BufferLength]);

        while (reader.MoveNext()) ngrams.Add(reader.Current.ToString());

        Assert.Equal(expected, string.Join('|', ngrams));
    }

    [Theory]
    [InlineData("c x a c", 1, 3, 0)]
    [InlineData("a b c", 2, 3, 4)]
    [InlineData(null, 0, 0, 0)]
    public void A_row_keeps_its_rarest_known_ngrams_once(string? text, params int[] expected)
    {
        var ids = new int[3];

        new NgramVocabulary(["a", "b", "c", "a b"]).Encode<int>(text, ids);

        Assert.Equal(expected, ids);
    }
}
