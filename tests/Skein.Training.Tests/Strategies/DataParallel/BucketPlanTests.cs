using Skein.Training.Models;
using Skein.Training.Strategies.DataParallelism;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

public class BucketPlanTests
{
    [Fact]
    public void What_the_backward_pass_completes_last_does_not_hold_up_the_rest()
    {
        using nn.Module<Tensor, Tensor> model = nn.Sequential(
            ("near", nn.Conv2d(1, 16, 3)), ("middle", nn.Conv2d(16, 32, 3)), ("large", nn.Linear(1568, 128)), ("far", nn.Linear(128, 10)));
        Assert.Equal(
            [["far.bias", "far.weight", "large.bias", "large.weight"], ["middle.bias", "middle.weight", "near.bias", "near.weight"]],
            Names(model, overlaps: true));
        Assert.Single(Names(model, overlaps: false));
    }

    [Fact]
    public void A_large_first_layer_travels_alone()
    {
        using nn.Module<Tensor, Tensor> model = nn.Sequential(("near", nn.Linear(784, 128)), ("far", nn.Linear(128, 256)));
        Assert.Equal([["far.bias", "far.weight"], ["near.bias", "near.weight"]], Names(model, overlaps: true));
    }

    [Fact]
    public void A_small_model_travels_at_once()
    {
        using nn.Module<Tensor, Tensor> model = nn.Sequential(("near", nn.Linear(64, 32)), ("far", nn.Linear(32, 10)));
        Assert.Single(Names(model, overlaps: true));
    }

    [Theory]
    [InlineData(4, new[] { 3, 3, 3, 3, 3, 1, 1 })]
    [InlineData(64, new[] { 8, 8, 1 })]
    public void Buckets_hold_an_eighth_of_the_model_unless_the_ring_is_too_long_for_that(int ranks, int[] layers)
    {
        // From the input on: 4 KiB, then sixteen layers of 256 KiB.
        using var model = nn.Sequential([nn.Linear(3, 256), .. Enumerable.Range(0, 16).Select(static _ => nn.Linear(255, 256))]);
        Assert.Equal(layers, Names(model, overlaps: true, ranks).Select(static bucket => bucket.Length / 2));
    }

    private static string[][] Names(nn.Module model, bool overlaps, int ranks = 2)
    {
        IReadOnlyList<IReadOnlyList<NamedParameter>> plan = BucketPlan.Of(model, new DataParallelOptions(), smallFirst: false);
        if (overlaps) plan = BucketPlan.Refine(plan, ranks);
        return [.. plan.Select(static bucket => bucket.Select(static one => one.Name).ToArray())];
    }
}
