using System.Reflection;
using System.Runtime.CompilerServices;
using Skein.Core;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Gets a layer's initial values back by building it again from the same state of the generator. Not thread-safe.</summary>
/// <param name="create">Builds the layer; must not have run yet.</param>
/// <param name="generatorState">The state before it was first built, which this object owns.</param>
internal sealed class RepeatedInitialization(Func<nn.Module> create, Tensor generatorState)
{
    private const long SampledElements = 1024;
    private const BindingFlags Members = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic;

    // Layers are read one after another, so one copy at a time is enough.
    [ThreadStatic]
    private static RepeatedInitialization? latest;

    private readonly Func<nn.Module> frozen = Freeze(create);
    private readonly int firstState = Hash(generatorState);
    private readonly Dictionary<string, (long[] Shape, int Sample)> firstBuild = [];
    private nn.Module? copy;
    private int readers;

    /// <summary>Returns the source of a parameter that still has the values of the first build.</summary>
    public WeightSource CreateSource(string name, Tensor parameter)
    {
        readers++;
        firstBuild[name] = (parameter.shape, HashSample(parameter));
        return new((start, count) => Read(name, start, count)) { Origin = generatorState, Release = Release };
    }

    /// <exception cref="NotSupportedException">The compiler's closures are not recognized.</exception>
    public static void Probe()
    {
        int captured = 1;
        var copied = (Func<int>)CopyClosure(new Func<int>(() => captured), [])!;
        captured++;
        if (copied() == captured) throw new NotSupportedException("the variables that a lambda captures cannot be copied");
    }

    /// <summary>Returns the factory with a private copy of its captured variables, which a loop may change later.</summary>
    private static Func<nn.Module> Freeze(Func<nn.Module> factory) =>
        (Func<nn.Module>)CopyClosure(factory, new(ReferenceEqualityComparer.Instance))!;

    private static object? CopyClosure(object? value, Dictionary<object, object> copies)
    {
        if (value is Delegate { HasSingleTarget: true, Target: { } target } function && IsClosure(target))
        {
            return Delegate.CreateDelegate(function.GetType(), CopyClosure(target, copies), function.Method);
        }

        if (value is null || !IsClosure(value)) return value;
        if (copies.TryGetValue(value, out object? known)) return known;
        object copy = copies[value] = RuntimeHelpers.GetUninitializedObject(value.GetType());
        foreach (FieldInfo field in value.GetType().GetFields(Members)) field.SetValue(copy, CopyClosure(field.GetValue(value), copies));
        return copy;
    }

    private static bool IsClosure(object value) => value.GetType().Name.StartsWith("<>c__DisplayClass", StringComparison.Ordinal);

    private static int HashSample(Tensor parameter)
    {
        using var scope = NewDisposeScope();
        Tensor flat = parameter.detach().reshape(-1);
        return Hash(flat.slice(0, 0, flat.numel(), (flat.numel() / SampledElements) + 1).contiguous());
    }

    private static int Hash(Tensor values)
    {
        var hash = default(HashCode);
        hash.AddBytes(values.bytes);
        return hash.ToHashCode();
    }

    private Tensor Read(string parameter, long start, long count)
    {
        using var scope = NewDisposeScope();
        copy ??= Check(Build());
        Tensor values = copy.named_parameters().First(entry => entry.name == parameter).parameter;
        return values.detach().reshape(-1).narrow(0, start, count).MoveToOuterDisposeScope();
    }

    private nn.Module Build()
    {
        latest?.DropCopy();
        latest = this;
        using Lock.Scope drawing = HostProcess.GeneratorLock.EnterScope();
        using Tensor present = random.get_rng_state();
        random.set_rng_state(generatorState);
        try
        {
            // A copy again, because the factory may change its variables itself.
            nn.Module layer = Freeze(frozen)();
            foreach (Tensor parameter in layer.parameters()) parameter.DetachFromDisposeScope();
            return layer;
        }
        finally
        {
            random.set_rng_state(present);
        }
    }

    private nn.Module Check(nn.Module layer)
    {
        // A rank that has taken over rank 0's generator state gets other values than at first.
        bool drawsAlike = Hash(generatorState) == firstState;
        var rebuilt = layer.named_parameters().ToDictionary();
        foreach ((string name, (long[] shape, int sample)) in firstBuild)
        {
            bool hasShape = rebuilt.TryGetValue(name, out var parameter) && parameter.shape.SequenceEqual(shape);
            if (hasShape && (!drawsAlike || HashSample(parameter!) == sample)) continue;
            var error = new InvalidOperationException(
                $"the factory of DeferredWeights.Create built the parameter '{name}' of a {layer.GetType().Name} with "
                + $"{(hasShape ? "other values" : "another shape")} the second time, so its deferred weights are lost: initialize it "
                + "only from local variables and LibTorch's default generator");
            layer.Dispose();
            throw error;
        }

        return layer;
    }

    private void Release()
    {
        if (--readers > 0) return;
        DropCopy();
        generatorState.Dispose();
    }

    private void DropCopy()
    {
        copy?.Dispose();
        copy = null;
    }
}
