namespace Skein.EndToEnd;

[Trait("Tier", "Quick")]
public sealed class ShownOutputTests
{
    [Theory]
    [InlineData("accuracy   0.9855  0.4348", "accuracy 0.9710 0.4348")]
    [InlineData("rmse 312.5", "rmse 330")]
    [InlineData("Trained in 3.8 s.", "Trained in 1 min 12 s.")]
    [InlineData("memory about 245 MiB, 1,200 samples/s", "memory about 1.1 GiB, 87.5 samples/s")]
    [InlineData("The model is in .../model (best)", "The model is in /tmp/run/model (best)")]
    [InlineData("A17,0.0007,0.9981", "A17,7.6E-05,0.9999")]
    [InlineData("training loss 0.0393", "training loss 0.0450")]
    public void Times_sizes_omitted_text_and_rounding_may_differ(string shown, string printed) =>
        Assert.Empty(ShownOutput.FindMissing([shown], [printed]));

    [Theory]
    [InlineData("accuracy 0.9855", "accuracy 0.9420")]
    [InlineData("rmse 312.5", "rmse 350.0")]
    [InlineData("69 held-out rows", "68 held-out rows")]
    [InlineData("after 73 steps", "after 74 steps")]
    [InlineData("LibTorch 2.10.0", "LibTorch 2.11.0")]
    [InlineData("The model is in run/model", "The model is in run/model-2")]
    [InlineData("held out: random rows", "validation: random rows")]
    [InlineData("training loss 0.0393", "training loss 0.0100")]
    [InlineData("training loss 0.0393", "training loss 0.0600")]
    public void Words_counts_and_scores_must_agree(string shown, string printed) =>
        Assert.Equal([shown], ShownOutput.FindMissing([shown], [printed]));

    // 66 of 68 rows are 0.9706, 63 are 0.9265, and 62 are 0.9118.
    [Theory]
    [InlineData("68 held-out rows   model", "1.0000", true)]
    [InlineData("68 held-out rows   model", "0.9265", true)]
    [InlineData("68 held-out rows   model", "0.9118", false)]
    [InlineData("68 held-out rows   model\n", "0.9265", false)]
    [InlineData("6,800 held-out rows   model", "0.9265", false)]
    [InlineData("6,800 held-out rows   model", "0.9500", true)]
    public void A_score_in_the_table_of_a_small_test_set_may_differ_by_three_rows(string heading, string printed, bool matches)
    {
        string[] before = heading.Split('\n');
        IEnumerable<string> missing = ShownOutput.FindMissing([.. before, "accuracy 0.9706"], [.. before, $"accuracy {printed}"]);
        Assert.Equal(matches, !missing.Any());
    }
}
