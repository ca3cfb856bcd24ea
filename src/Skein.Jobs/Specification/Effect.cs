namespace Skein.Jobs.Specification;

/// <summary>What another value of an option changes. Code that compares jobs names effects instead of options.</summary>
[Flags]
internal enum Effect
{
    /// <summary>The samples, their features or their split. Under another value, the same files look like new data.</summary>
    Rows = 1,

    /// <summary>The model that a job starts from, or its form.</summary>
    Model = 2,

    /// <summary>The steps by which the model learns.</summary>
    Training = 4,

    /// <summary>Where training ends. A higher value extends a run.</summary>
    Limit = 8,

    /// <summary>The division of the work among the workers. A resume may change it.</summary>
    Layout = 16,

    /// <summary>Where and when the work is done.</summary>
    Placement = 32,

    /// <summary>What is saved, checked or shown along the way, and never the model.</summary>
    Observation = 64,

    /// <summary>The effects that decide which model a job ends with.</summary>
    Result = Rows | Model | Training | Limit,

    /// <summary>Selects every option.</summary>
    Any = Result | Layout | Placement | Observation,
}
