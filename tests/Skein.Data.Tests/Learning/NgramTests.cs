using Skein.Preprocessing.Inputs;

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

        new NgramVocabulary(["a", "b", "c", "a b"], earlierCounts: []).Encode<int>(text, ids);

        Assert.Equal(expected, ids);
    }

    [Theory]
    [InlineData("a b c d e", 2, 3)]
    [InlineData("a d e", 1, 5)]
    [InlineData("d", 4, 0)]
    public void The_ngrams_of_a_retraining_take_only_the_room_that_is_left(string text, params int[] expected)
    {
        var ids = new int[2];

        new NgramVocabulary(["a", "b", "c", "d", "e"], earlierCounts: [3]).Encode<int>(text, ids);

        Assert.Equal(expected, ids);
    }
}
