using Skein.ParameterServer.Client;

namespace Skein.ParameterServer.Wire;

/// <summary>The kinds of messages between a worker and a server shard, or between a primary and its backup.</summary>
internal enum MessageKind : byte
{
    /// <summary>The layout that the sender expects of the shard, as JSON. Answered by <see cref="Opened"/>.</summary>
    Open = 1,

    /// <summary>
    /// Initial values of all dense parameters; the first ones count, and later those that are to replace them. Answered by
    /// <see cref="Acknowledged"/>.
    /// </summary>
    Initialize,

    /// <summary>Gradients of one step. Answered by <see cref="Acknowledged"/> once no single failure can lose it.</summary>
    Push,

    /// <summary>
    /// Asks for the dense parameters, and for rows of tables if it names any, when the consistency allows. Answered by
    /// <see cref="Parameters"/>.
    /// </summary>
    Pull,

    /// <summary>Asks for rows of tables as they are. Answered by <see cref="Rows"/>.</summary>
    PullRows,

    /// <summary>The worker pushes no more: nobody waits for it from now on. Answered by <see cref="Acknowledged"/>.</summary>
    Leave,

    /// <summary>Asks for a piece of what the optimizer remembers, or of a table's stored rows. Answered by <see cref="State"/>.</summary>
    PullState,

    /// <summary>Such a piece, which takes the place of what the shard has. Answered by <see cref="Acknowledged"/>.</summary>
    PushState,

    /// <summary>A worker that had left pushes again, from this clock on. Answered by <see cref="Acknowledged"/>.</summary>
    Return,

    /// <summary>
    /// Gradients of one slice, for the worker's next <see cref="Push"/>, while it computes others. Nothing is applied before that comes.
    /// Not answered.
    /// </summary>
    PushAhead,

    /// <summary>A rate and a weight decay for each slice. Answered by <see cref="Acknowledged"/>.</summary>
    SetRules,

    /// <summary>
    /// Waits like a synchronous <see cref="Pull"/>, but asks for the shard's part of the step's squared gradient norm. Answered by
    /// <see cref="Norm"/>.
    /// </summary>
    PullNorm,

    /// <summary>The squared norm over all shards, with which the step is applied. Answered by <see cref="Acknowledged"/>.</summary>
    PushNorm,

    /// <summary>The answers.</summary>
    Opened = 64,
    Acknowledged,
    Parameters,
    Rows,
    State,

    /// <summary>The request was refused for the reason in the payload, as UTF-8; nothing of it was applied.</summary>
    Refused,

    /// <summary>
    /// A refusal like <see cref="Refused"/>, since the worker's view of the shards is outdated: it asks again with a newer one.
    /// </summary>
    Superseded,

    /// <summary>The answer to <see cref="PullNorm"/>.</summary>
    Norm,
}

/// <summary>Qualities of a message.</summary>
[Flags]
internal enum MessageFlags : byte
{
    None = 0,

    /// <summary>The worker already has all dense values: none follow.</summary>
    NotModified = 1,

    /// <summary>Someone asks that training ends after this step.</summary>
    Stop = 2,

    /// <summary>
    /// A push or an answer that lacks some slices: before the values comes a byte for each slice, 1 where the slice's values follow,
    /// 2 where they have come by <see cref="MessageKind.PushAhead"/>.
    /// </summary>
    Partial = 4,

    /// <summary>The shard has its initial values.</summary>
    Initialized = 8,

    /// <summary>These values take the place of those that the shard has.</summary>
    Replacing = 16,

    /// <summary>Before each slice's gradients stands in how many bytes they are compressed; 0 for the values as they are.</summary>
    Encoded = 32,

    /// <summary>The payload of this push starts with a <see cref="PushClipping"/>.</summary>
    Clipped = 64,

    /// <summary>See <see cref="StepPush.IsPartOfBatch"/>.</summary>
    PartOfBatch = 128,
}

/// <summary>The 72 bytes before every payload, little-endian. Fields that a kind does not use are 0.</summary>
[StructLayout(LayoutKind.Sequential, Pack = 1)]
internal struct MessageHeader
{
    public MessageKind Kind;
    public MessageFlags Flags;

    /// <summary>The number of tables that rows or their ids follow for; the table, where state is of one.</summary>
    public ushort Tables;

    public int Worker;

    /// <summary>The number that the asking side has chosen, repeated in the answer.</summary>
    public long Sequence;

    /// <summary>The number of steps that the worker had pushed before this one.</summary>
    public long Clock;

    /// <summary>
    /// The chunk of data that the gradients come from, or -1: the same chunk is never applied twice. Of gradients that come ahead the
    /// slice; of state too, or -1 for a table.
    /// </summary>
    public long Chunk;

    /// <summary>
    /// The updates in the parameters: in a pull those that the worker has, in an answer those that are sent. Of state, where it begins.
    /// </summary>
    public long Version;

    public double Loss;
    public double LearningRate;

    /// <summary>
    /// This worker's part of what the sum of all workers' gradients is to be divided by; not a number where it is a mean
    /// already. In a message about a norm, the squared norm.
    /// </summary>
    public double Weight;

    /// <summary>The bytes that follow.</summary>
    public long PayloadBytes;
}
