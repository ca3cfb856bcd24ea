using Skein.Collectives.Primitives;
using Skein.Training.LibTorch.Cuda;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Loads the batches of one pass, and the next one on another thread while the program trains on the current one. It never loads two at
/// once, so the dataset need not be thread-safe.
/// </summary>
/// <remarks>
/// The pass's first batch is loaded by the caller's thread. Only the program can ask for prefetching, because no analysis finds every way
/// in which a dataset shares state with a loop: a reused buffer, an open file, an event or a hook.
/// </remarks>
/// <param name="load">Loads the samples with some indices, and returns the enumerator that owns their batch.</param>
/// <param name="device">The device of the program's model.</param>
/// <param name="code">The program's functions that <paramref name="load"/> calls, which may draw for a later batch only.</param>
internal sealed class BatchPrefetcher<TBatch>(Func<long[], IEnumerator<TBatch>> load, Device device, params Delegate[] code) : IDisposable
{
    private (long[] Indices, Task<IEnumerator<TBatch>> Loading)? pending;

    /// <summary>
    /// Whether loading may draw from torch's generator, which it would share with the program in a varying order. Nothing is prefetched
    /// then. Null before the first batch.
    /// </summary>
    public bool? MayDraw { get; private set; }

    /// <summary>Returns the enumerator that owns a batch.</summary>
    public IEnumerator<TBatch> Load(long[] indices)
    {
        // After a change of the ranks or a restore, the samples are not those that were expected.
        if (pending is var (expected, loading) && expected.SequenceEqual(indices))
        {
            pending = null;
            return loading.Block();
        }

        DiscardPending();
        return MayDraw is null ? LoadFirst(indices) : load(indices);
    }

    /// <summary>Begins to load the batch that the next call of <see cref="Load"/> is expected to ask for.</summary>
    public void Prefetch(long[] indices)
    {
        // These modes belong to this thread.
        if (MayDraw != false || Autocast.IsOn || is_inference_mode_enabled()) return;
        bool recordsGradients = is_grad_enabled();
        int threads = get_num_threads();
        pending = (indices, Task.Run(LoadInBackground));

        IEnumerator<TBatch> LoadInBackground()
        {
            // With another number of threads, a transform would round differently.
            using IntraOpThreads.Limit limit = IntraOpThreads.Use(threads);
            if (device is { type: DeviceType.CUDA, index: >= 0 }) CudaRuntime.TrySetDevice(device.index);
            using IDisposable gradientMode = set_grad_enabled(recordsGradients);
            return load(indices);
        }
    }

    public void Dispose() => DiscardPending();

    private IEnumerator<TBatch> LoadFirst(long[] indices)
    {
        using Tensor before = random.get_rng_state();
        IEnumerator<TBatch> batch = load(indices);
        using Tensor after = random.get_rng_state();
        MayDraw = !before.bytes.SequenceEqual(after.bytes) || LoadingCode.MayDraw(code);
        return batch;
    }

    // The program never asks for this batch, so its error does not count.
    private void DiscardPending()
    {
        pending?.Loading.ContinueWith(static done => done.IsCompletedSuccessfully ? done.Result : null, TaskScheduler.Default)
            .Block()?.Dispose();
        pending = null;
    }
}
