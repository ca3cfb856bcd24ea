using System.Runtime.InteropServices;
using Skein.Core;
using Skein.Training.LibTorch.Cuda;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Losses;

/// <summary>
/// Names a class label that is out of range on a GPU. CUDA's loss would only fail an assertion, after which the process cannot use the GPU
/// again. <see cref="LabelKernels"/> shows this class the labels of every <c>cross_entropy</c> and <c>nll_loss</c>. Thread-safe.
/// </summary>
/// <remarks>
/// The host never waits for the labels. If it has uploaded them, it checks its own copy. Otherwise the GPU ignores the bad ones, and sends
/// a copy back, which the host checks once it has arrived. So the error may come a step or two late.
/// </remarks>
internal sealed class LabelGuard : IDisposable
{
    // Fills a copy until the labels arrive. Unlike an event, it can still be read after a device's error.
    private const long Missing = long.MinValue + 0x5EED;

    private static readonly AsyncLocal<LabelGuard?> Flowing = new();

    private readonly Device gpu;
    private readonly Lock gate = new();
    private readonly Queue<Labels> pending = [];
    private string? problem;

    private LabelGuard(Device gpu) => this.gpu = gpu;

    /// <summary>The guard of the calling code; null if its losses are not guarded.</summary>
    public static LabelGuard? Current => Flowing.Value;

    /// <summary>Returns a guard for a training on a device; null on the CPU, whose loss reports a bad label itself.</summary>
    public static LabelGuard? Create(Device device)
    {
        if (device.type != DeviceType.CUDA) return null;
        LabelKernels.Register();
        return new LabelGuard(device);
    }

    /// <summary>Runs code with its losses guarded.</summary>
    /// <exception cref="InvalidDataException">A label is out of range.</exception>
    public static T Run<T>(Device device, Func<T> body)
    {
        using LabelGuard? guard = Create(device);
        if (guard is null) return body();
        using IDisposable scope = guard.Enter();
        T result = body();
        guard.Finish();
        return result;
    }

    /// <summary>
    /// Guards the calling code's losses until the result is disposed, which calls <see cref="ThrowIfFound"/>. That replaces a mere symptom,
    /// such as the NaN of a batch without any valid label.
    /// </summary>
    public IDisposable Enter()
    {
        LabelGuard? outer = Flowing.Value;
        Flowing.Value = this;
        return new OnDispose(() =>
        {
            Flowing.Value = outer;
            ThrowIfFound();
        });
    }

    /// <summary>Returns labels on which the loss is sure not to fail. They belong to the current dispose scope.</summary>
    public Tensor Inspect(Tensor labels, long classes, long ignored)
    {
        Tensor uploaded = PinnedMemory.PreferHost(labels);
        bool isOnHost = uploaded.device_type == DeviceType.CPU;
        if (isOnHost && new Labels(uploaded.to(int64).contiguous(), classes, ignored).FindProblem() is null) return labels;

        Tensor wide = labels.to(int64);
        Tensor copy = PinnedMemory.EmptyLike(wide);
        MemoryMarshal.Cast<byte, long>(copy.bytes).Fill(Missing);
        copy.copy_(wide, nonBlocking: true);
        lock (gate)
        {
            // An evaluation may compute many losses before anyone asks for the result.
            CheckArrived();
            pending.Enqueue(new Labels(copy.DetachFromDisposeScope(), classes, ignored));
        }

        return wide.masked_fill(wide.clamp(0, classes - 1).ne(wide), ignored);
    }

    /// <summary>Reports a bad label among those that have arrived, once.</summary>
    /// <exception cref="InvalidDataException">A label is out of range.</exception>
    public void ThrowIfFound()
    {
        string? found;
        lock (gate)
        {
            CheckArrived();
            found = problem;
            problem = null;
        }

        if (found is not null) throw new InvalidDataException(found);
    }

    /// <summary>Waits for the remaining labels, and checks them.</summary>
    /// <inheritdoc cref="ThrowIfFound" path="/exception"/>
    public void Finish()
    {
        ThrowIfFound();
        if (pending.Count == 0) return;
        CurrentGpu.Wait(gpu);
        ThrowIfFound();
    }

    public void Dispose()
    {
        lock (gate)
        {
            while (pending.TryDequeue(out Labels labels)) labels.OnHost.Dispose();
        }
    }

    private void CheckArrived()
    {
        while (pending.TryPeek(out Labels labels) && !labels.Values.Contains(Missing))
        {
            problem ??= labels.FindProblem();
            pending.Dequeue().OnHost.Dispose();
        }
    }

    private readonly record struct Labels(Tensor OnHost, long Classes, long Ignored)
    {
        public ReadOnlySpan<long> Values => MemoryMarshal.Cast<byte, long>(OnHost.bytes);

        public string? FindProblem()
        {
            ReadOnlySpan<long> values = Values;
            int index = values.IndexOfAnyExceptInRange(0, Classes - 1);
            if (index < 0) return null;
            while (index < values.Length && (values[index] == Ignored || (ulong)values[index] < (ulong)Classes)) index++;
            if (index == values.Length) return null;

            long samples = OnHost.dim() == 0 ? 1 : OnHost.size(0);
            long sample = index / (values.Length / samples);
            return $"the label {values[index]} of sample {sample} in a batch of {samples} is out of range for the model's {Classes} "
                + $"classes: number the classes from 0 to {Classes - 1}, or give the model an output for each class";
        }
    }
}
