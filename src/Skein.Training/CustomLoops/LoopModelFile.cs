using System.Text;
using Skein.Core.Files;
using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Writes a model's full <c>state_dict</c> to a file. It gathers one tensor at a time, so that no rank has to hold all of a sharded model.
/// </summary>
internal static class LoopModelFile
{
    /// <summary>Writes the file of <see cref="DistributedLoop.Save"/>. Collective if the model's parameters are sharded.</summary>
    /// <param name="model">The model.</param>
    /// <param name="path">The file; null on a rank that only supplies its shards.</param>
    public static void Write(LoopModel model, string? path)
    {
        using DisposeScope scope = NewDisposeScope();
        using IEnumerator<(string Name, Tensor Value)> state = model.Strategy!.FullState(model.Module).GetEnumerator();
        try
        {
            if (path is not null) Write(model.Module, path, ListRemaining());
        }
        finally
        {
            // Each tensor is an all-gather, so this rank must enumerate all of them, even if it writes no file or has failed to write.
            while (state.MoveNext()) { }
        }

        IEnumerable<(string Name, Tensor Value)> ListRemaining()
        {
            while (state.MoveNext()) yield return state.Current;
        }
    }

    /// <summary>Writes a module that no strategy holds, such as an EMA model.</summary>
    public static void Write(nn.Module module, string path)
    {
        using DisposeScope scope = NewDisposeScope();
        Write(module, path, module.state_dict().Select(static entry => (entry.Key, entry.Value)));
    }

    /// <summary>Writes a module with the given values.</summary>
    public static void Write(nn.Module module, string path, IEnumerable<(string Name, Tensor Value)> state)
    {
        if (path.EndsWith(".safetensors", StringComparison.OrdinalIgnoreCase)) SafeTensors.Write(path, state);
        else DurableFile.Write(path, file => WriteTorchSharp(file, module, state));
    }

    // The format of Module.save. The strategy lists a tied parameter once, but Module.load expects it under each of its names.
    private static void WriteTorchSharp(FileStream file, nn.Module model, IEnumerable<(string Name, Tensor Value)> state)
    {
        Dictionary<string, Tensor> stateDict = model.state_dict();
        var namesByTensor = stateDict.ToLookup(static entry => entry.Value, static entry => entry.Key, ModelParameters.Identity);
        HashSet<string> missing = [.. stateDict.Keys];
        using var writer = new BinaryWriter(file, Encoding.UTF8, leaveOpen: true);
        writer.Write7BitEncodedInt(stateDict.Count);
        foreach ((string firstName, Tensor value) in state.Where(entry => missing.Contains(entry.Name)))
        {
            foreach (string name in namesByTensor[stateDict[firstName]].Where(missing.Remove))
            {
                writer.Write(name);
                value.Save(writer);
            }
        }

        if (missing.Count == 0) return;
        throw new NotSupportedException($"'{missing.First()}' of the model's state_dict is neither a parameter nor a buffer");
    }
}
