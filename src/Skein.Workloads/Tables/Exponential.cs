namespace Skein.Workloads.Tables;

/// <summary>The last layer for a skewed amount: the network learns its logarithm, so no prediction is negative.</summary>
internal sealed class Exponential() : nn.Module<Tensor, Tensor>(nameof(Exponential))
{
    private const double LargestExponent = 20;

    public static Tensor Of(Tensor input) => input.to(float32).clamp(-LargestExponent, LargestExponent).exp();

    public override Tensor forward(Tensor input) => Of(input);
}
