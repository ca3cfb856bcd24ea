using Skein.Training.Kernels.Attention;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests.Language;

[Trait("Kind", "Numeric")]
public sealed class CausalAttentionTests
{
    [Theory]
    [InlineData(1)]
    [InlineData(37)]
    public void Values_and_gradients_equal_those_of_LibTorchs_attention_in_float64(int tokens)
    {
        using var scope = NewDisposeScope();
        random.manual_seed(2);
        Tensor[] inputs = [.. Enumerable.Range(0, 3).Select(_ => randn(2, tokens, 3, 8).requires_grad_())];
        Tensor[] heads = [.. inputs.Select(static input => input.transpose(1, 2))];
        Tensor weights = randn(2, 3, tokens, 8);

        Tensor ours = CausalAttention.Apply(heads[0], heads[1], heads[2]);
        Tensor theirs = nn.functional.scaled_dot_product_attention(
            heads[0].@double(), heads[1].@double(), heads[2].@double(), is_casual: true);

        Tensor[] actual = [ours, .. autograd.grad([(ours * weights).sum()], inputs, retain_graph: true)];
        Tensor[] expected = [theirs, .. autograd.grad([(theirs * weights).sum()], inputs)];
        Assert.All(actual.Zip(expected), static pair => Assert.InRange((pair.First - pair.Second).abs().max().ToDouble(), 0, 1e-5));
    }
}
