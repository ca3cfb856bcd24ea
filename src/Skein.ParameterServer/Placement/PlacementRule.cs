namespace Skein.ParameterServer.Placement;

/// <summary>Specifies how parameters that are too small to split are assigned to servers.</summary>
internal enum PlacementRule
{
    /// <summary>The largest first, each to the server that holds the fewest elements so far (Graham 1969, "LPT").</summary>
    ByLoad,

    /// <summary>
    /// Consistent hashing (Karger et al. 1997). Adding a server to N moves only about 1/(N + 1) of the parameters, all to the new server,
    /// but loads are less even.
    /// </summary>
    ConsistentHash,
}
