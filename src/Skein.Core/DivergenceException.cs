namespace Skein.Core;

/// <summary>The loss or the weights have become NaN or infinite. No rank saves such a job, whose last checkpoint is better.</summary>
/// <param name="fault">Says what is not finite, and gives the remedy.</param>
internal sealed class DivergenceException(string fault) : InvalidOperationException(Prefix + fault)
{
    public const string Prefix = "training diverged: ";
}
