using System.Runtime.InteropServices;
using Skein.Training.LibTorch;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Language;

/// <summary>
/// Texts that share a model's passes over its weights. Between any two steps, finished texts leave and others may join (Yu et al. 2022,
/// "Orca", iteration-level scheduling). Not thread-safe, but several batches can share a model.
/// </summary>
/// <remarks>
/// On the CPU, a text's logits do not depend on the other texts: its prompt is read alone, it attends to its own cache, and
/// <c>RowProducts</c> gives each row the same bits in any batch. A GPU attends to all caches at once, in a <see cref="CacheStack"/>, and
/// reads short prompts of one length together. Padding the prompts to one length would waste arithmetic.
/// A prompt is read in chunks of a fixed size (Agrawal et al. 2023, "Sarathi"), which bounds the time and the memory of a pass.
/// Chunks that another text has read come from the <see cref="PrefixCache"/>, so the weights must not change while a batch exists.
/// </remarks>
internal sealed class GenerationBatch : IDisposable
{
    /// <summary>The most texts in a batch. On a CPU, arithmetic limits a step by then, so more would only take more memory.</summary>
    public const int Capacity = 16;

    /// <summary>The most tokens of a prompt in one pass. Fewer would make the matrix products inefficient.</summary>
    public const int ChunkTokens = 256;

    /// <summary>The usual memory for the caches of finished texts: enough for a few prompts, and little beside a running batch.</summary>
    public const long DefaultRetainedBytes = 256 << 20;

    /// <summary>The chunk on a CPU, where this is still efficient. A conversation's next turn reads up to a chunk again.</summary>
    public const int CpuChunkTokens = ChunkTokens / 2;

    // The padding that a stack of caches may have even if that more than doubles it.
    private const int FreePaddingTokens = 8192;

    private readonly nn.Module<Tensor, Tensor> model;
    private readonly int context;
    private readonly List<Member> members = [];
    private readonly Device device;
    private readonly int chunkTokens;
    private readonly PrefixCache prefixes;
    private bool prefersShortPrompts;

    /// <param name="model">Token ids [n, t] to logits [n, t, vocabulary], in evaluation mode. Only a <see cref="Gpt"/> gets caches.</param>
    /// <param name="context">The model's context length. Of a longer text, it sees the last tokens, filling at least half of it.</param>
    /// <param name="retainedBytes">The memory for the caches of finished texts.</param>
    public GenerationBatch(nn.Module<Tensor, Tensor> model, int context, long retainedBytes = DefaultRetainedBytes)
    {
        this.model = model;
        this.context = context;
        device = model.parameters().First().device;
        chunkTokens = IsOnCpu ? CpuChunkTokens : ChunkTokens;
        prefixes = new(chunkTokens, (model as Gpt)?.ShortContext, retainedBytes);
    }

    public bool IsEmpty => members.Count == 0;

    public bool IsFull => members.Count == Capacity;

    private bool IsOnCpu => device.type == TorchSharp.DeviceType.CPU;

    /// <summary>Generates texts to their ends. Each starts as soon as the batch has room.</summary>
    /// <param name="model">As for the constructor.</param>
    /// <param name="context">As for the constructor.</param>
    /// <param name="texts">The texts.</param>
    /// <param name="afterStep">Called after each step, or null.</param>
    /// <param name="cancellationToken">Stops it before the next pass of the model.</param>
    public static void Complete(
        nn.Module<Tensor, Tensor> model, int context, IEnumerable<GeneratedSequence> texts, Action? afterStep,
        CancellationToken cancellationToken)
    {
        using var batch = new GenerationBatch(model, context);
        var waiting = new Queue<GeneratedSequence>(texts);
        while (waiting.Count > 0 || !batch.IsEmpty)
        {
            while (!batch.IsFull && waiting.TryDequeue(out GeneratedSequence? next)) batch.Add(next);
            batch.Step(promptTokens: int.MaxValue, cancellationToken);
            afterStep?.Invoke();
        }
    }

    /// <summary>Adds an unfinished text to a batch that is not full.</summary>
    public void Add(GeneratedSequence text) => members.Add(new(text, new KeyValueCache(Math.Min(context, text.MaxTokens))));

    /// <summary>Removes a text, unless it has already left.</summary>
    public void Remove(GeneratedSequence text)
    {
        if (members.Find(member => member.Text == text) is not { } found) return;
        members.Remove(found);
        prefixes.Retain(found.Cache);
    }

    /// <summary>Reads a chunk of some prompts, adds a token to every text whose prompt is read, and removes the finished texts.</summary>
    /// <param name="promptTokens">No further chunk starts after so many tokens of prompts, since the running texts wait for them.</param>
    /// <param name="cancellationToken">Stops it before the next pass of the model.</param>
    public void Step(int promptTokens, CancellationToken cancellationToken)
    {
        foreach (Member[] pass in PlanPasses(promptTokens))
        {
            cancellationToken.ThrowIfCancellationRequested();
            using var scope = NewDisposeScope();
            if (pass[0].Cache.Unread > 0) prefixes.CatchUp(pass[0].Cache);
            Tensor output = Read(pass).to(float32).cpu().contiguous();
            if (pass[0].Cache.Unread > 0) continue;
            Span<float> logits = MemoryMarshal.Cast<byte, float>(output.bytes);
            int vocabulary = logits.Length / pass.Length;
            foreach ((int row, Member member) in pass.Index()) member.Text.Append(logits.Slice(row * vocabulary, vocabulary));
        }

        foreach (Member finished in members.FindAll(static member => member.Text.IsFinished)) Remove(finished.Text);
    }

    /// <summary>Removes all texts, and frees all caches. After a failed step, they may be incomplete.</summary>
    public void Clear()
    {
        prefixes.Clear();
        foreach (Member member in members) member.Cache.Dispose();
        members.Clear();
    }

    public void Dispose() => Clear();

    private List<Member[]> PlanPasses(int promptTokens)
    {
        if (model is not Gpt gpt) return [.. members.GroupBy(CountVisible).Select(static group => group.ToArray())];
        foreach (Member member in members.Where(static member => member.Cache.Unread == 0)) RestartIfNeeded(gpt, member);
        IEnumerable<Member[]> together = members.Where(static member => member.Cache.Unread == 0)
            .GroupBy(member => member.Cache.Length > gpt.ShortContext).Select(static group => group.ToArray());
        List<Member> prompts = ChoosePrompts(promptTokens);
        return IsOnCpu ? [.. together, .. prompts.Chunk(1)] : [.. together.SelectMany(LimitPadding), .. GroupShortPrompts(prompts)];
    }

    // A stack pads every cache to the longest, so a few long texts get passes of their own.
    private static IEnumerable<Member[]> LimitPadding(Member[] texts)
    {
        List<Member> pass = [];
        foreach (Member member in texts.OrderByDescending(static member => member.Cache.Length))
        {
            pass.Add(member);
            long tokens = pass.Sum(static one => (long)one.Cache.Length);
            long padding = ((long)pass.Count * pass[0].Cache.Length) - tokens;
            if (padding <= Math.Max(tokens, FreePaddingTokens)) continue;
            yield return [.. pass[..^1]];
            pass = [member];
        }

        yield return [.. pass];
    }

    // A longer prompt is read alone, so that the others can copy its chunks.
    private IEnumerable<Member[]> GroupShortPrompts(List<Member> prompts)
    {
        ILookup<bool, Member> byIsShort = prompts.ToLookup(member => member.Cache.PromptLength <= chunkTokens);
        IEnumerable<Member[]> alike = byIsShort[true].GroupBy(static member => member.Cache.PromptLength, static (_, all) => all.ToArray());
        return [.. alike, .. byIsShort[false].Chunk(1)];
    }

    // A text is read as a prompt whenever its cache cannot take one more token.
    private void RestartIfNeeded(Gpt gpt, Member member)
    {
        KeyValueCache cache = member.Cache;
        if (cache.Length == 0) Start(CountVisible(member));
        // When the context is full, half of it makes room for as many tokens.
        else if (cache.Length == context) Start((context + 1) / 2);
        else if (cache.Length == gpt.ShortContext) Start(cache.Length + 1);

        void Start(int tokens) => prefixes.Start(cache, [.. member.Text.Tokens.TakeLast(tokens)]);
    }

    // The shortest and the oldest prompts take turns, so a short one overtakes long ones, but cannot starve them.
    private List<Member> ChoosePrompts(int tokens)
    {
        prefersShortPrompts = !prefersShortPrompts;
        IEnumerable<Member> unread = members.Where(static member => member.Cache.Unread > 0);
        List<Member> chosen = [];
        foreach (Member member in prefersShortPrompts ? unread.OrderBy(static member => member.Cache.Unread) : unread)
        {
            chosen.Add(member);
            tokens -= Math.Min(member.Cache.Unread, chunkTokens);
            if (tokens <= 0) break;
        }

        return chosen;
    }

    private int CountVisible(Member member) => Math.Min(member.Text.Tokens.Count, context);

    /// <summary>Returns the logits [n, vocabulary] of what follows each text.</summary>
    private Tensor Read(Member[] pass)
    {
        using var noGradient = no_grad();
        int visible = CountVisible(pass[0]);
        if (model is not Gpt gpt) return model.call(Gather(pass, fromEnd: visible, visible)).select(1, -1);
        int unread = Math.Max(1, pass[0].Cache.Unread);
        Tensor input = Gather(pass, fromEnd: unread, Math.Min(unread, chunkTokens));
        return gpt.Read(input, Array.ConvertAll(pass, static member => member.Cache));
    }

    private Tensor Gather(Member[] pass, int fromEnd, int count)
    {
        IEnumerable<int> ids = pass.SelectMany(member => member.Text.Tokens.TakeLast(fromEnd).Take(count));
        long[] tokens = [.. ids.Select(static token => (long)token)];
        return PinnedMemory.Upload(tensor(tokens, [pass.Length, count]), device);
    }

    private sealed record Member(GeneratedSequence Text, KeyValueCache Cache);
}
