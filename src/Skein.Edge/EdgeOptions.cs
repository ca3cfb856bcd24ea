namespace Skein.Edge;

/// <summary>The data and the limits of an <see cref="EdgeClient"/>. The limit on traffic is among its connection's options.</summary>
public sealed record EdgeOptions
{
    /// <summary>A CSV file of training rows, which is read at each start. Default null: only the records that the program adds.</summary>
    public string? Data { get; init; }

    /// <summary>
    /// A CSV file of held-out rows, on which the device evaluates each global model. It reports the loss and accuracy, except under secure
    /// aggregation or differential privacy. They also give the fleet's pooled score. Default null: if the coordinator has a schema, a fifth
    /// of the training rows is held out for that score.
    /// </summary>
    public string? TestData { get; init; }

    /// <summary>The encoding of those files unless they have a byte order mark, such as <c>windows-1250</c>. Default null: UTF-8.</summary>
    public string? Encoding { get; init; }

    /// <summary>The most threads that compute at once, 1 or more. Default 1.</summary>
    public int Threads
    {
        get;
        init => field = value >= 1
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"the thread limit is {value}: use 1 or more");
    } = 1;

    /// <summary>
    /// The bytes that training may use for the model's vectors and a batch's activations, in addition to the .NET and ONNX runtimes.
    /// Batches are split to fit, which changes only the rounding; a model that cannot fit is refused. Default null: no model is refused.
    /// </summary>
    public long? MemoryLimit
    {
        get;
        init => field = value is null or >= 1 << 20
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"the memory limit is {value} bytes: it must be at least 1048576");
    }
}
