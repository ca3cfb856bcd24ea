using Skein.Core.Notices;
using Skein.Export.Verification;
using Skein.Training;

namespace Skein.Export.Quantizing;

/// <summary>Finds the extremes of a float network's intermediate tensors on calibration data.</summary>
internal static class RangeCalibration
{
    /// <exception cref="InvalidDataException">There are no rows, or a tensor is NaN or infinite on them.</exception>
    public static Dictionary<string, ActivationRange> Measure(ModelProto network, string[] tensors, IEnumerable<OnnxTensor[]> batches)
    {
        Dictionary<string, ActivationRange> ranges = tensors.ToDictionary(static name => name, static _ => default(ActivationRange));
        if (tensors.Length == 0) return ranges;

        // The graph itself reduces each tensor, so no activation is copied out.
        ModelProto probe = network.Clone();
        probe.Graph.Output.Clear();
        var rewrite = new GraphRewrite(probe.Graph);
        foreach (NodeProto node in probe.Graph.Node) rewrite.Keep(node);
        string[][] extremes = [.. tensors.Select(name => new[] { Reduce("ReduceMin", name), Reduce("ReduceMax", name) })];
        rewrite.Finish();

        using OnnxModel runtime = Verifier.Open(OnnxFormat.Serialize(probe));
        bool hasRows = false;
        foreach (OnnxTensor[] batch in batches.Where(static batch => batch.All(static input => input.Values.Length > 0)))
        {
            if (batch.Length != runtime.Inputs.Count
                || !batch.All(static input => input.Values is not float[] all || all.All(float.IsFinite)))
            {
                throw new InvalidDataException(
                    $"each calibration batch needs {Plural.Count(runtime.Inputs.Count, "tensor")} without NaN or infinite values");
            }

            var results = runtime.Run(runtime.Inputs.Zip(batch).ToDictionary(static pair => pair.First.Name, static pair => pair.Second));
            foreach ((string name, string[] outputs) in tensors.Zip(extremes))
            {
                (float low, float high) = (results[outputs[0]].As<float>()[0], results[outputs[1]].As<float>()[0]);
                ranges[name] = float.IsFinite(high - low)
                    ? new(Math.Min(low, ranges[name].Minimum), Math.Max(high, ranges[name].Maximum))
                    : throw new InvalidDataException($"the calibration data makes '{name}' NaN or infinite, so it has no int8 range");
            }

            hasRows = true;
        }

        return hasRows ? ranges : throw new InvalidDataException(
            "the calibration data is empty, but static int8 needs typical inputs: pass some, or use dynamic int8");

        string Reduce(string type, string name)
        {
            string output = rewrite.Add(type, [name], ("keepdims", 0));
            probe.Graph.Output.Add(OnnxFormat.Describe(output, DataType.Float, []));
            return output;
        }
    }
}
