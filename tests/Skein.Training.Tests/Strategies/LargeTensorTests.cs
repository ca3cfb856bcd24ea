using Skein.Collectives;
using Skein.Training.Backends;
using Skein.Training.Checkpointing;
using Skein.Training.LibTorch;
using Skein.Training.Strategies.DataParallelism;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Moves Qwen2.5-7B's embedding, which has 2,179,989,504 bytes in float32. A test needs up to 9 GiB.</summary>
[Trait("Tier", "Full")]
[Trait("Duration", "Long")]
public sealed class LargeTensorTests : IDisposable
{
    private const long Rows = 152_064, Width = 3_584, Count = Rows * Width;

    // The values count up to this prime, so an offset that has wrapped at a power of two finds another one.
    private const long Period = 1_000_003;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-large-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_sharded_embedding_is_gathered_and_saved()
    {
        string file = Path.Combine(folder, "model.safetensors");
        await RunAsync(TransportKind.SharedMemory, group =>
        {
            using var scope = NewDisposeScope();
            Embedding table = nn.Embedding(1, 1);
            table.weight = new Parameter(zeros(1).expand(Rows, Width));
            DeferredWeights.Defer(table.parameters().Single(), static (start, count) => Fill(empty(count), start));
            using Sequential model = nn.Sequential(table);
            using var strategy = new ShardedDataParallel(group);
            strategy.Attach(model);

            foreach ((string name, Tensor value) in strategy.FullState(model))
            {
                AssertValues(value);
                if (group.Rank == 0) SafeTensors.Write(file, [(name, value)]);
            }
        });

        using Tensor stored = Assert.Single(SafeTensors.List(file)).Read(0, Count);
        AssertValues(stored);
    }

    [Fact]
    public Task A_tensor_is_sent_reduced_and_gathered() => RunAsync(TransportKind.Tcp, group =>
    {
        using var scope = NewDisposeScope();
        var backend = TensorBackend.Of(group, CPU);
        Tensor whole = empty(Count);

        backend.Start(group.Rank == 0 ? TensorCall.Send(Fill(whole, 0), 1, 0) : TensorCall.Receive(whole, 0, 0)).Wait();
        AssertValues(whole);

        backend.Start(TensorCall.AllReduce(whole)).Wait();
        AssertValues(whole.div_(2));

        // Rank 0's part alone exceeds 2 GiB.
        Tensor[] parts = whole.split([Count - Width, Width]);
        parts[1 - group.Rank].zero_();
        long[] bytes = [.. parts.Select(static part => part.numel() * sizeof(float))];
        backend.Run(TensorCall.AllGather(parts[group.Rank], whole) with { Counts = bytes });
        AssertValues(whole);
    });

    [Fact]
    public Task A_gradient_bucket_is_averaged_in_shared_memory() => RunAsync(TransportKind.SharedMemory, group =>
    {
        using var scope = NewDisposeScope();
        var weight = new Parameter(zeros(1).expand(Rows, Width));
        Tensor mean = arange(Rows, float32).view(Rows, 1);
        weight.grad = (mean + (group.Rank == 0 ? 1 : -1)).expand(Rows, Width);
        using var bucket = GradientBucket.Create(group, [new("weight", weight)]);

        bucket.MoveGradientsIn();
        bucket.AllReduce(inBackground: false);
        bucket.Wait();
        bucket.AssignGradients();

        Assert.Equal(mean, weight.grad!.amin([1], keepdim: true));
        Assert.Equal(mean, weight.grad!.amax([1], keepdim: true));
        weight.grad = null;
    });

    private static async Task RunAsync(TransportKind transport, Action<ProcessGroup> body)
    {
        await RankThreads.Run(2, null, RunRank, new() { Transport = transport, Timeout = TimeSpan.FromMinutes(5) });

        Task<int> RunRank(ProcessGroup group)
        {
            body(group);
            group.Barrier();
            return Task.FromResult(group.Rank);
        }
    }

    private static Tensor Fill(Tensor flat, long start)
    {
        long next = start % Period;
        foreach (ref float value in TensorMemory.Span<float>(flat))
        {
            value = next++;
            if (next == Period) next = 0;
        }

        return flat;
    }

    private static void AssertValues(Tensor values)
    {
        using Tensor period = arange(Period, float32);
        Assert.Equal(Count, values.numel());
        for (long start = 0; start < Count; start += Period)
        {
            Span<int> found = TensorMemory.Span<int>(values).Slice((int)start, (int)Math.Min(Period, Count - start));
            Assert.True(TensorMemory.Span<int>(period).StartsWith(found), $"the values from {start} on differ");
        }
    }
}
