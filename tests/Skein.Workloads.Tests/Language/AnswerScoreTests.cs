using Skein.Workloads.Language;

namespace Skein.Workloads.Tests.Language;

public sealed class AnswerScoreTests
{
    // The texts alternate between an answer and its reference. The scores are those of corpus_chrf in sacreBLEU 2.6.0.
    [Theory]
    [InlineData(72.29184326233693, "Der Hund sieht die Katze.", "Der Hund sieht eine Katze.")]
    [InlineData(14.444444444444446, "😀😁 𠮷野家 😀", "😀😂 𠮷野屋😀")]
    [InlineData(69.49064590219905, "a\u00a0b\u3000c\u001cd\u0085e\tf\u200bg\ufeff", "abc de\nfg")]
    [InlineData(51.76159050319124, "", "a reference", "the answer", "the answer")]
    [InlineData(77.57103344229319, "an answer", "", "the cat", "the cats")]
    [InlineData(32.187687433932126, "a long answer", "ab", "abcdefgh", "abcxefgh")]
    [InlineData(38.888888888888886, "Yes", "yes")]
    [InlineData(9.803921568627452, "e\u0301te\u0301", "\u00e9t\u00e9")]
    [InlineData(65.56603773584906, "aaaaaaaa", "aaa")]
    [InlineData(0, "", "")]
    [InlineData(0, "xyz", "abc")]
    public void ChrF_equals_sacreBLEUs(double expected, params string[] texts) => Assert.Equal(expected, Score(texts).ChrF, 1e-10);

    [Fact]
    public void Exact_match_ignores_only_the_whitespace_at_either_end() =>
        Assert.Equal(0.4, Score(" ok\n", "ok", "", " ", "Ok", "ok", "o k", "ok", "ok.", "ok").ExactMatch);

    private static AnswerScore Score(params string[] texts)
    {
        var score = new AnswerScore();
        foreach (string[] pair in texts.Chunk(2)) score.Add(pair[0], pair[1]);
        return score;
    }
}
