using System.Runtime.InteropServices;
using Skein.Core.Memory;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Transformers;
using TensorPrimitives = System.Numerics.Tensors.TensorPrimitives;

namespace Skein.Workloads.Trained.Gguf;

/// <summary>Writes a model's tensors under the names and in the layout of llama.cpp.</summary>
internal sealed class GgufWeights(PretrainedModel model, GgufDtype dtype)
{
    private const int EncodedAtOnce = 1 << 16, QuantizationVersion = 2;

    // By the last part of a module's name in transformers.
    private static readonly Dictionary<string, string> Names = new()
    {
        ["embed_tokens"] = "token_embd",
        ["input_layernorm"] = "attn_norm",
        ["q_proj"] = "attn_q",
        ["k_proj"] = "attn_k",
        ["v_proj"] = "attn_v",
        ["o_proj"] = "attn_output",
        ["q_norm"] = "attn_q_norm",
        ["k_norm"] = "attn_k_norm",
        ["post_attention_layernorm"] = "ffn_norm",
        ["gate_proj"] = "ffn_gate",
        ["up_proj"] = "ffn_up",
        ["down_proj"] = "ffn_down",
        ["norm"] = "output_norm",
        [MappedModule.LanguageHead] = "output",
    };

    private readonly GptConfiguration shape = model.Config.Shape;
    private readonly GgufEncoding requested = GgufEncoding.Of(dtype);
    private readonly byte[] buffer = new byte[EncodedAtOnce * sizeof(float)];

    // Without an output projection, llama.cpp uses the embedding.
    private MappedModule[] Modules =>
        [.. model.Modules(shape).Where(module => module.Stored != MappedModule.LanguageHead || !shape.TiesEmbeddings)];

    private GgufTensor[] Parameters => [.. Modules.SelectMany(static module => module.Parameters, Declare)];

    private GgufTensor? RopeDivisors =>
        shape.Rotary!.Ramp is null ? null : new("rope_freqs.weight", [shape.HeadWidth / 2], GgufEncoding.Of(GgufDtype.Float32));

    public void Describe(GgufHeader header, List<Notice> notices)
    {
        header.Add("general.file_type", requested.FileType);
        header.Add("general.quantization_version", QuantizationVersion);
        foreach (GgufTensor tensor in Parameters) header.Add(tensor);
        if (RopeDivisors is { } divisors) header.Add(divisors);

        if (dtype == GgufDtype.Float32) return;
        notices.Add(NoticeCode.Export, $"rounding to {requested.Name} changes the logits, and can erase a small update");
        GgufTensor[] matrices = [.. Parameters.Where(static tensor => tensor.Shape.Length == 2)];
        long[] widths = [.. matrices.Where(tensor => tensor.Encoding != requested).Select(static tensor => tensor.Shape[1])];
        if (widths.Length == 0) return;
        notices.Add(NoticeCode.Export,
            $"fp16 is used for {widths.Length} of {matrices.Length} matrices, because {requested.Name} needs a width that "
            + $"{requested.BlockValues} divides, not {string.Join(" or ", widths.Distinct())}");
    }

    /// <exception cref="ArgumentException">A weight does not fit the dtype.</exception>
    public void Write(Stream file, CancellationToken cancellationToken)
    {
        foreach ((GgufTensor tensor, (_, Tensor stored)) in Parameters.Zip(model.Weights.State(Modules)))
        {
            // Freed tensors of other sizes would otherwise stay resident.
            if (stored.numel() > EncodedAtOnce) NativePages.TrimHeap();
            using Tensor values = RotatesNeighbors(tensor) ? InterleaveHalves(stored) : stored.view(-1);
            WriteValues(file, tensor, values, cancellationToken);
        }

        if (RopeDivisors is not { } divisors) return;
        using var scope = NewDisposeScope();
        Tensor scaled = shape.Rotary!.Frequencies(shape.HeadWidth, isLong: false);
        Tensor plain = new RotaryScheme(shape.Rotary.Base).Frequencies(shape.HeadWidth, isLong: false);
        WriteValues(file, divisors, plain / scaled, cancellationToken);
    }

    private GgufTensor Declare(MappedModule module, string parameter)
    {
        string[] parts = module.Stored.Split('.');
        string block = parts is [_, "layers", var layer, ..] ? $"blk.{layer}." : "";
        long[] sizes = module.OwnShape(parameter);
        return new($"{block}{Names[parts[^1]]}.{parameter}", sizes, ChooseEncoding(sizes));
    }

    private GgufEncoding ChooseEncoding(long[] sizes)
    {
        if (sizes.Length == 1) return GgufEncoding.Of(GgufDtype.Float32);
        return sizes[1] % requested.BlockValues == 0 ? requested : GgufEncoding.Of(GgufDtype.Float16);
    }

    // RoPE pairs the two halves of a head in transformers and in llama.cpp's Qwen, but neighboring elements in llama.cpp's Llama.
    private bool RotatesNeighbors(GgufTensor tensor) =>
        GgufArchitecture.FindName(model) == GgufArchitecture.LlamaName && tensor.Name.Split('.')[^2] is "attn_q" or "attn_k";

    private Tensor InterleaveHalves(Tensor projection)
    {
        using var scope = NewDisposeScope();
        long heads = projection.shape[0] / shape.HeadWidth;
        Tensor halves = projection.view(heads, 2, shape.HeadWidth / 2, -1); // [heads, half, pair, inputs]
        return halves.transpose(1, 2).reshape(-1).MoveToOuterDisposeScope();
    }

    private void WriteValues(Stream file, GgufTensor tensor, Tensor flat, CancellationToken cancellationToken)
    {
        GgufEncoding encoding = tensor.Encoding;
        for (long start = 0; start < flat.numel(); start += EncodedAtOnce)
        {
            cancellationToken.ThrowIfCancellationRequested();
            using var scope = NewDisposeScope();
            Tensor chunk = flat.narrow(0, start, Math.Min(EncodedAtOnce, flat.numel() - start)).to(float32);
            ReadOnlySpan<float> values = MemoryMarshal.Cast<byte, float>(chunk.bytes);
            float extreme = TensorPrimitives.MaxMagnitude(values);
            if (Math.Abs(extreme) > encoding.Largest)
            {
                throw new ArgumentException($"{tensor.Name} has the value {extreme}, which {encoding.Name} cannot hold: use --dtype fp32");
            }

            encoding.Encode(values, buffer);
            file.Write(buffer, 0, (int)encoding.CountBytes(values.Length));
        }

        GgufHeader.Pad(file);
    }
}
