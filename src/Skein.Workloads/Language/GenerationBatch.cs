using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Workloads.Language;

/// <summary>
/// Texts that share a model's passes over its weights. Between any two steps, finished texts leave and others may join (Yu et al. 2022,
/// "Orca", iteration-level scheduling). Not thread-safe, but several batches can share a model.
/// </summary>
/// <remarks>
/// A text's logits do not depend on the other texts: its prompt is read alone, it attends to its own cache, and on the CPU
/// <c>RowProducts</c> gives each row the same bits in any batch. Padding the prompts to one length would also waste arithmetic.
/// </remarks>
/// <param name="model">Token ids [n, t] to logits [n, t, vocabulary], in evaluation mode. Only a <see cref="Gpt"/> gets caches.</param>
/// <param name="context">The model's context length. Of a longer text, it sees the last tokens, filling at least half the context.</param>
internal sealed class GenerationBatch(nn.Module<Tensor, Tensor> model, int context) : IDisposable
{
    /// <summary>The most texts in a batch. On a CPU, arithmetic limits a step by then, so more would only take more memory.</summary>
    public const int Capacity = 16;

    private readonly List<Member> members = [];
    private readonly Device device = model.parameters().First().device;

    public bool IsEmpty => members.Count == 0;

    public bool IsFull => members.Count == Capacity;

    /// <summary>Generates texts to their ends. Each starts as soon as the batch has room.</summary>
    /// <param name="model">As for the constructor.</param>
    /// <param name="context">As for the constructor.</param>
    /// <param name="texts">The texts.</param>
    /// <param name="afterStep">Called after each step, or null.</param>
    /// <param name="cancellationToken">Stops it before the next pass of the model.</param>
    public static void Complete(
        nn.Module<Tensor, Tensor> model, int context, IEnumerable<Generation> texts, Action? afterStep, CancellationToken cancellationToken)
    {
        using var batch = new GenerationBatch(model, context);
        var waiting = new Queue<Generation>(texts);
        while (waiting.Count > 0 || !batch.IsEmpty)
        {
            while (!batch.IsFull && waiting.TryDequeue(out Generation? next)) batch.Add(next);
            batch.Step(cancellationToken);
            afterStep?.Invoke();
        }
    }

    /// <summary>Adds an unfinished text to a batch that is not full.</summary>
    public void Add(Generation text) => members.Add(new(text, new KeyValueCache(Math.Min(context, text.MostTokens))));

    /// <summary>Frees the cache of a text, unless it has already left.</summary>
    public void Remove(Generation text)
    {
        if (members.Find(member => member.Text == text) is not { } found) return;
        members.Remove(found);
        found.Cache.Dispose();
    }

    /// <summary>Adds one token to every text, and removes those that are then finished.</summary>
    public void Step(CancellationToken cancellationToken)
    {
        foreach (Member[] pass in PlanPasses())
        {
            cancellationToken.ThrowIfCancellationRequested();
            using var scope = NewDisposeScope();
            Tensor output = Read(pass).to(float32).cpu().contiguous();
            Span<float> logits = MemoryMarshal.Cast<byte, float>(output.bytes);
            int vocabulary = logits.Length / pass.Length;
            foreach ((int row, Member member) in pass.Index()) member.Text.Append(logits.Slice(row * vocabulary, vocabulary));
        }

        foreach (Member finished in members.FindAll(static member => member.Text.IsFinished)) Remove(finished.Text);
    }

    public void Dispose()
    {
        foreach (Member member in members) member.Cache.Dispose();
        members.Clear();
    }

    private List<Member[]> PlanPasses()
    {
        if (model is not Gpt gpt) return [.. members.GroupBy(CountVisible).Select(static group => group.ToArray())];
        IEnumerable<Member[]> alone = members.Where(member => !Continues(gpt, member.Cache)).Chunk(1);
        IEnumerable<Member[]> together = members.Where(member => Continues(gpt, member.Cache))
            .GroupBy(member => member.Cache.Length > gpt.ShortContext).Select(static group => group.ToArray());
        return [.. together, .. alone];
    }

    // Whether the cache can take one more token. Otherwise the text is read again.
    private bool Continues(Gpt gpt, KeyValueCache cache) => cache.Length > 0 && cache.Length < context && cache.Length != gpt.ShortContext;

    private int CountVisible(Member member) => Math.Min(member.Text.Tokens.Count, context);

    /// <summary>Returns the logits [n, vocabulary] of what follows each text.</summary>
    private Tensor Read(Member[] pass)
    {
        using var noGradient = no_grad();
        if (model is not Gpt gpt) return model.call(GatherLast(pass, CountVisible(pass[0]))).select(1, -1);
        KeyValueCache[] caches = Array.ConvertAll(pass, static member => member.Cache);
        if (Continues(gpt, caches[0])) return gpt.Read(GatherLast(pass, 1), caches);

        int cached = caches[0].Length;
        // When the context is full, half of it makes room for as many tokens.
        int count = cached == 0 ? CountVisible(pass[0]) : cached == context ? (context + 1) / 2 : cached + 1;
        caches[0].Clear();
        return gpt.Read(GatherLast(pass, count), caches);
    }

    private Tensor GatherLast(Member[] pass, int count)
    {
        long[] tokens = [.. pass.SelectMany(member => member.Text.Tokens.TakeLast(count)).Select(static token => (long)token)];
        return tensor(tokens, [pass.Length, count], device: device);
    }

    private sealed record Member(Generation Text, KeyValueCache Cache);
}
