using Skein.Training.Kernels.Attention;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

[Trait("Kind", "Numeric")]
public sealed class WindowTests
{
    [Theory]
    [InlineData(5, false)]
    [InlineData(6, false)]
    [InlineData(10, false)]
    [InlineData(11, false)]
    [InlineData(20, false)]
    [InlineData(23, false)]
    [InlineData(23, true)]
    public void Blocks_of_a_window_equal_a_dense_mask(int tokens, bool isPacked)
    {
        using var scope = NewDisposeScope();
        random.manual_seed(tokens);
        using var window = new SlidingWindow(5);
        PackedExamples? packed = isPacked ? new([0, 17, 23, 24, 32], [2, tokens], CPU) : null;
        Tensor? examples = packed?.Positions.eq(0).cumsum(1);

        Formulas.AssertMatches(
            [randn(2, tokens, 4, 8), randn(2, tokens, 2, 8), randn(2, tokens, 2, 8)], CPU,
            of => [new AttentionOperator(window, Dropout: 0, IsTraining: true).ApplyCausal(of[0], of[1], of[2], packed)],
            of => [Formulas.Attend(of[0], of[1], of[2], 5, examples)], 1e-5);
    }

    [Fact]
    public void The_mask_does_not_grow_with_the_tokens_and_serves_shorter_rows()
    {
        using var scope = NewDisposeScope();
        using var window = new SlidingWindow(16);
        List<long[]> shapes = [];

        foreach (int tokens in (int[])[20, 4000, 24])
        {
            Tensor heads = zeros(1, tokens, 1, 2);
            window.Attend(heads, heads, heads, (queries, _, _, mask) =>
            {
                if (mask is not null) shapes.Add(mask.shape);
                return queries.flatten(2);
            });
        }

        Assert.Equal([[4, 20], [16, 32], [8, 24]], shapes);
    }
}
