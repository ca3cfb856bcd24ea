using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Models;
using Skein.Training.Strategies.DataParallelism;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Both kinds of bucket, when their gradients cross a network as bfloat16.</summary>
public sealed class RoundedBucketTests
{
    private const int Hosts = 8;

    // In bfloat16, 256 + 1 is 256, so the result shows the order of the additions. A ring's sum of the first part starts at rank 1.
    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void Large_gradients_take_the_ring(bool isForDevices) => Ranks.Run(Hosts, TransportKind.Tcp, group =>
    {
        using var scope = NewDisposeScope();
        var weight = new Parameter(zeros(300_000));
        using GradientBucket bucket = CreateBucket(group, isForDevices, weight);
        weight.grad = full_like(weight, group.Rank == 1 ? 256 : 1);

        Average(bucket);

        Assert.Equal(256f / Hosts, weight.grad![0].item<float>());
    });

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void A_second_step_has_no_trace_of_the_first(bool isForDevices) => Ranks.Run(2, TransportKind.Tcp, group =>
    {
        using var scope = NewDisposeScope();
        Parameter inPlace = new(zeros(20_000)), onOneRank = new(zeros(3, 5)), unused = new(zeros(7));
        using GradientBucket bucket = CreateBucket(group, isForDevices, inPlace, onOneRank, unused);
        foreach (NamedParameter entry in bucket.Parameters) entry.Parameter.grad = full_like(entry.Parameter, 100);
        Average(bucket);

        inPlace.grad!.fill_(group.Rank + 1);
        onOneRank.grad = group.Rank == 0 ? full_like(onOneRank, 6) : null;
        unused.grad = null;
        Average(bucket);

        Assert.True(inPlace.grad!.eq(1.5).all().item<bool>());
        Assert.True(onOneRank.grad!.eq(3).all().item<bool>());
        Assert.Null(unused.grad);
    });

    private static GradientBucket CreateBucket(ProcessGroup group, bool isForDevices, params Parameter[] parameters)
    {
        NamedParameter[] named = [.. parameters.Select(static (parameter, index) => new NamedParameter($"{index}", parameter))];
        GradientBucket bucket = isForDevices ? new DeviceBucket(group, named) : GradientBucket.Create(group, named);
        bucket.AllowsBFloat16 = true;
        return bucket;
    }

    private static void Average(GradientBucket bucket)
    {
        bucket.MoveGradientsIn();
        bucket.AllReduce(inBackground: true);
        bucket.Wait();
        bucket.AssignGradients();
    }
}
