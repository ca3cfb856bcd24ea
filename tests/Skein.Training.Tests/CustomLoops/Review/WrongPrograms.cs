using System.ComponentModel;
using System.Text.Json;
using TorchSharp.Modules;
using static Skein.Training.Tests.ProgramParts;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Ports with one mistake each. The description is the part of the refusal that identifies it.</summary>
internal static class WrongPrograms
{
    [Description("loop.ExtraState.Register(() => offset);")]
    public static void Offset_of_a_drawn_tuple()
    {
        var (model, _, loop) = SetUp();
        Tensor rows = randn(80, 4);
        int offset = 0;
        foreach (int step in loop.Steps(10))
        {
            var (input, weights) = loop.Batch(() => (rows.narrow(0, offset, 8), ones(8, 1)));
            loop.Step((model.call(input) * weights).mean());
            offset += 8;
        }
    }

    [Description("loop.ExtraState.Register(\"weights\", weights);")]
    public static void Tensor_that_its_indexer_updates()
    {
        var (model, _, loop) = SetUp();
        Tensor weights = ones(2);
        foreach (int step in loop.Steps(10))
        {
            loop.Step(Loss(model) * weights[0]);
            weights[0] *= 0.9;
        }
    }

    [Description("give each epoch's shuffled inputs and labels new variables")]
    public static void Data_that_each_epoch_shuffles_further()
    {
        var (model, _, loop) = SetUp();
        Tensor rows = randn(32, 4);
        foreach (int epoch in loop.Epochs(10))
        {
            rows = rows[randperm(32)];
            foreach (var (input, weights) in loop.Batches(Cut(rows))) loop.Step((model.call(input) * weights).mean());
        }

        static IEnumerable<(Tensor Input, Tensor Weights)> Cut(Tensor rows)
        {
            for (int start = 0; start < 32; start += 8) yield return (rows.narrow(0, start, 8), ones(8, 1));
        }
    }

    private static int globalStep;

    [Description("loop.ExtraState.Register(() => hasConverged);")]
    public static void Flag_that_keeps_the_loop_going()
    {
        var (model, _, loop) = SetUp();
        bool hasConverged = false;
        foreach (int epoch in loop.Epochs(10))
        {
            if (loop.Step(Loss(model)) < 1) hasConverged = true;
            if (!hasConverged) break;
        }
    }

    [Description("'best'")]
    public static void Best_loss()
    {
        var (model, optimizer, loop) = SetUp();
        double best = double.MaxValue;
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            double loss = Validate(loop, model);
            if (loss >= best) continue;
            best = loss;
            loop.Save("best.bin");
        }
    }

    [Description("'patience'")]
    public static void Patience_beside_a_registered_best_loss()
    {
        var (model, optimizer, loop) = SetUp();
        double best = double.MaxValue;
        int patience = 0;
        loop.ExtraState.Register(() => best);
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            double loss = Validate(loop, model);
            patience = loss < best ? 0 : patience + 1;
            best = Math.Min(best, loss);
            if (patience > 3) return;
        }
    }

    [Description("'best'")]
    public static void Nullable_best_loss_in_a_closure()
    {
        var (model, optimizer, loop) = SetUp();
        double? best = null;
        Action<double> report = loss =>
        {
            if (loss >= best) return;
            best = loss;
            if (loop.IsMain) model.save("best.bin");
        };
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            report(Validate(loop, model));
        }
    }

    [Description("'count'")]
    public static void Counter_for_accumulation()
    {
        var (model, optimizer, loop) = SetUp();
        int count = 0;
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Loss(model, batch).backward();
            if (++count % 4 == 0) optimizer.step();
        }
    }

    [Description("'updates'")]
    public static void Counter_for_warm_up_in_a_local_function()
    {
        var (model, optimizer, loop) = SetUp();
        long updates = 0;
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            WarmUp();
            loop.Step(Loss(model, batch));
        }

        void WarmUp() => optimizer.ParamGroups.First().LearningRate = Math.Min(1, ++updates / 100.0);
    }

    [Description("'updates'")]
    public static void Counter_passed_by_reference()
    {
        var (model, _, loop) = SetUp();
        int updates = 0;
        foreach (int epoch in loop.Epochs(10)) RunEpoch(loop, model, ref updates);

        static void RunEpoch(DistributedLoop loop, Sequential model, ref int done)
        {
            foreach (IList<Tensor> batch in loop.Batches(Loader)) loop.Step(Loss(model, batch) * done++);
        }
    }

    [Description("'globalStep'")]
    public static void Static_counter()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
            if (++globalStep % 100 == 0) loop.Save("latest.bin");
        }
    }

    [Description("'weight'")]
    public static void Weight_that_changes_in_one_epoch()
    {
        var (model, _, loop) = SetUp();
        double weight = 0;
        foreach (int epoch in loop.Epochs(10))
        {
            if (epoch == 5) weight = 0.5;
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                loop.Step(Loss(model, batch) * weight);
            }
        }
    }

    [Description("'state'")]
    public static void Recurrent_state()
    {
        LSTM model = nn.LSTM(4, 4);
        using var loop = new DistributedLoop(model, optim.Adam(model.parameters()));
        foreach (int epoch in loop.Epochs(10))
        {
            (Tensor, Tensor)? state = null;
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                (Tensor output, Tensor hidden, Tensor cell) = model.call(batch[0], state);
                state = (hidden.detach(), cell.detach());
                loop.Step(output.mean());
            }
        }
    }

    [Description("'average'")]
    public static void Average_model()
    {
        var (model, _, loop) = SetUp();
        Sequential average = CreateModel();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
            UpdateAverage(average, model);
        }

        if (loop.IsMain) average.save("average.bin");
    }

    [Description("'shadow'")]
    public static void Average_weights_in_an_object()
    {
        var (model, _, loop) = SetUp();
        var shadow = new ShadowWeights(model);
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
            shadow.Update();
        }

        shadow.Apply();
    }

    [Description("Register(\"center\", center)")]
    public static void Tensor_that_is_updated_in_place()
    {
        var (model, _, loop) = SetUp();
        Tensor center = zeros(1);
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Tensor output = model.call(batch[0]);
            loop.Step((output - center).square().mean());
            center.mul_(0.9).add_(output.detach().mean() * 0.1);
        }
    }

    [Description("'target'")]
    public static void Target_network()
    {
        var (model, _, loop) = SetUp();
        Sequential target = CreateModel();
        foreach (int step in loop.Steps(1000))
        {
            if (step % 100 == 0) target.load_state_dict(model.state_dict());
            loop.Step(Loss(model) - Loss(target));
        }
    }

    [Description("'bestWeights'")]
    public static void Best_weights_in_memory()
    {
        var (model, optimizer, loop) = SetUp();
        double best = double.MaxValue;
        Dictionary<string, Tensor>? bestWeights = null;
        loop.ExtraState.Register(() => best);
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            double loss = Validate(loop, model);
            if (loss < best) bestWeights = model.state_dict().ToDictionary(entry => entry.Key, entry => entry.Value.clone());
            best = Math.Min(best, loss);
        }

        model.load_state_dict(bestWeights!);
    }

    [Description("optimizer, scheduler)")]
    public static void Scheduler_that_the_loop_lacks()
    {
        var (model, optimizer, loop) = SetUp();
        var scheduler = optim.lr_scheduler.StepLR(optimizer, 2);
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            scheduler.step();
        }
    }

    [Description("Register(() => sampler)")]
    public static void Seeded_random_batches()
    {
        var (model, _, loop) = SetUp();
        var sampler = new Random(1);
        foreach (int step in loop.Steps(1000))
        {
            Tensor rows = loop.Batch(() => arange(8) + sampler.Next(100));
            loop.Step(model.call(rows).mean());
        }
    }

    [Description("new Random(epoch)")]
    public static void Seeded_shuffle()
    {
        var (model, _, loop) = SetUp();
        var shuffler = new Random(1);
        foreach (int epoch in loop.Epochs(10))
        {
            int[] order = [.. Enumerable.Range(0, 32).OrderBy(_ => shuffler.Next())];
            foreach (int[] rows in loop.Batches(order.Chunk(8))) loop.Step(model.call(tensor(rows)).mean());
        }
    }

    [Description("'noise'")]
    public static void Noise_generator()
    {
        var (model, _, loop) = SetUp();
        using var noise = new Generator(1);
        foreach (int step in loop.Steps(1000))
        {
            loop.Step(model.call(randn([8, 4], generator: noise)).mean());
        }
    }

    [Description("'stopper'")]
    public static void Tracker_object()
    {
        var (model, optimizer, loop) = SetUp();
        var stopper = new EarlyStopping(3);
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            if (stopper.ShouldStop(Validate(loop, model))) break;
        }
    }

    [Description("EarlyStopping tracker = new")]
    public static void Tracker_in_a_list_of_rules()
    {
        var (model, optimizer, loop) = SetUp();
        List<IStopRule> rules = [new LowLoss(), new EarlyStopping(3)];
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            double loss = Validate(loop, model);
            if (rules.Exists(rule => rule.ShouldStop(loss))) break;
        }
    }

    [Description("'history'")]
    public static void History_that_decides()
    {
        var (model, optimizer, loop) = SetUp();
        List<double> history = [];
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            history.Add(Validate(loop, model));
            if (history[^1] > history.Min() * 1.1) break;
        }
    }

    [Description("'total'")]
    public static void Training_sum_for_a_plateau_scheduler()
    {
        var (model, optimizer, loop) = SetUp();
        var scheduler = optim.lr_scheduler.ReduceLROnPlateau(optimizer);
        loop.ExtraState.Register(() => scheduler);
        foreach (int epoch in loop.Epochs(10)) scheduler.step(loop.Mean(Train(loop, model, optimizer)));
    }

    [Description("'best'")]
    public static async Task Best_loss_in_an_async_method()
    {
        var (model, optimizer, loop) = SetUp();
        double best = double.MaxValue;
        foreach (int epoch in loop.Epochs(10))
        {
            await Task.Yield();
            Train(loop, model, optimizer);
            await Task.Yield();
            double loss = Validate(loop, model);
            if (loss >= best) continue;
            best = loss;
            loop.Save("best.bin");
        }
    }

    [Description("'best'")]
    public static void Best_loss_over_an_iterator()
    {
        var (model, optimizer, loop) = SetUp();
        double best = double.MaxValue;
        foreach (double loss in RunEpochs())
        {
            if (loss < best) loop.Save("best.bin");
            best = Math.Min(best, loss);
        }

        IEnumerable<double> RunEpochs()
        {
            foreach (int epoch in loop.Epochs(10))
            {
                Train(loop, model, optimizer);
                yield return Validate(loop, model);
            }
        }
    }

    [Description("'count'")]
    public static void Counter_in_an_iterator()
    {
        var (model, _, loop) = SetUp();
        foreach (float loss in RunSteps()) Console.WriteLine(loss);

        IEnumerable<float> RunSteps()
        {
            int count = 0;
            foreach (IList<Tensor> batch in loop.Batches(Loader)) yield return loop.Step(Loss(model, batch) / ++count);
        }
    }

    [Description("'bestLoss'")]
    public static void Field_of_a_trainer_class()
    {
        new Experiment().Run();
    }

    [Description("a resume would lose its state")]
    public static void Replaced_optimizer_with_own_steps()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            if (epoch == 2) optimizer = optim.SGD(model.parameters(), 0.1);
            Train(loop, model, optimizer);
        }
    }

    [Description("each rank would train its own")]
    public static void Gan_without_its_critic()
    {
        Sequential model = CreateModel(), critic = CreateModel();
        using Adam optimizer = optim.Adam(model.parameters()), ofCritic = optim.Adam(critic.parameters());
        using var loop = new DistributedLoop(model, optimizer);
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            ofCritic.zero_grad();
            Loss(critic, batch).backward();
            ofCritic.step();
            optimizer.zero_grad();
            Loss(model, batch).backward();
            optimizer.step();
        }
    }

    [Description("clip_grad_norm_")]
    public static void Shortcut_with_clipping()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            nn.utils.clip_grad_norm_(model.parameters(), 1);
            loop.Step(Loss(model, batch));
        }
    }

    [Description("clip_grad_value_")]
    public static void Shortcut_with_clipping_in_a_helper()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Clip(model);
            loop.Step(Loss(model, batch));
        }

        static void Clip(nn.Module model) => nn.utils.clip_grad_value_(model.parameters(), 1);
    }

    [Description(".grad (")]
    public static void Shortcut_with_a_gradient_mask()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            foreach ((_, Parameter weights) in model.named_parameters()) weights.grad?.mul_(weights.ne(0));
            loop.Step(Loss(model, batch));
        }
    }

    [Description("optimizer.step() (")]
    public static void Shortcut_with_a_leftover_step()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
            optimizer.step();
        }
    }

    [Description("clip_grad_norm_")]
    public static void Clipping_of_one_ranks_gradients()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Backward(Loss(model, batch));
            nn.utils.clip_grad_norm_(model.parameters(), 1);
            loop.Step();
        }
    }

    [Description("loop.Step does not know")]
    public static void Shortcut_with_a_replaced_optimizer()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            if (epoch == 2) optimizer = optim.SGD(model.parameters(), 0.1);
            optimizer.zero_grad();
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                loop.Step(Loss(model, batch));
            }
        }
    }

    [Description("loop.Step does not know")]
    public static void Shortcut_without_the_critic()
    {
        Sequential model = CreateModel(), critic = CreateModel();
        using Adam optimizer = optim.Adam(model.parameters()), ofCritic = optim.Adam(critic.parameters());
        using var loop = new DistributedLoop(model, optimizer);
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(critic, batch));
            loop.Step(Loss(model, batch));
        }
    }

    [Description("loop.ExtraState.Register(() => index)")]
    public static void Accumulation_by_Index()
    {
        var (model, optimizer, loop) = SetUp();
        foreach ((int step, IList<Tensor> batch) in loop.Batches(Loader).Index())
        {
            Loss(model, batch).backward();
            if (step % 4 == 3 || step == 9) optimizer.step();
        }
    }

    [Description("loop.ExtraState.Register(() => index)")]
    public static void Warm_up_by_the_index_of_Select()
    {
        var (model, _, loop) = SetUp();
        foreach ((IList<Tensor> batch, int step) in loop.Batches(Loader).Select(static (batch, step) => (batch, step)))
        {
            loop.Step(Loss(model, batch) * Math.Min(1, step / 10.0));
        }
    }

    [Description("loop.Batches(loader.Take(count))")]
    public static void Pass_that_Take_shortens()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader).Take(3)) loop.Step(Loss(model, batch));
    }

    [Description("choose it in every iteration")]
    public static void Optimizer_that_one_epoch_exchanges()
    {
        Sequential model = CreateModel();
        optim.Optimizer optimizer = optim.SGD(model.parameters(), 0.1), second = optim.Adam(model.parameters());
        using var loop = new DistributedLoop(model, optimizer);
        loop.Add(model, second);
        foreach (int epoch in loop.Epochs(10))
        {
            if (epoch == 5) optimizer = second;
            foreach (IList<Tensor> batch in loop.Batches(Loader)) LoopKit.StepAlone(Loss(model, batch), optimizer);
        }
    }

    [Description("choose it in every iteration")]
    public static void Optimizer_that_every_fourth_epoch_takes_from_an_array()
    {
        Sequential model = CreateModel();
        Adam optimizer = optim.Adam(model.parameters());
        using var loop = new DistributedLoop(model, optimizer);
        Adam[] later = [.. Enumerable.Range(1, 3).Select(stage => optim.Adam(model.parameters(), Math.Pow(0.3, stage)))];
        foreach (Adam next in later) loop.Add(model, next);
        foreach (int epoch in loop.Epochs(14))
        {
            if (epoch > 0 && epoch % 4 == 0) optimizer = later[(epoch / 4) - 1];
            foreach (IList<Tensor> batch in loop.Batches(Loader)) LoopKit.StepAlone(Loss(model, batch), optimizer);
        }
    }

    [Description("Register(() => history)")]
    public static void History_that_is_serialized_inside_an_object()
    {
        var (model, optimizer, loop) = SetUp();
        List<double> history = [];
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            history.Add(Validate(loop, model));
        }

        if (loop.IsMain) File.WriteAllText("losses.json", JsonSerializer.Serialize(new { Losses = history.Select(Math.Abs) }));
    }

    [Description("Register(() => sum)")]
    public static void Sum_of_a_loop_for_training_and_evaluation_that_ends_in_a_file()
    {
        var (model, _, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            double training = Run(trains: true);
            double validation = Run(trains: false);
            if (loop.IsMain) File.AppendAllText("losses.csv", $"{training},{validation}\n");
        }

        double Run(bool trains)
        {
            double sum = 0;
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                Tensor loss = Loss(model, batch);
                if (trains) loop.Step(loss);
                sum += loss.item<float>();
            }

            return loop.Mean(sum);
        }
    }

    [Description("Register(() => confusion)")]
    public static void Confusion_matrix_that_ends_in_a_file()
    {
        var (model, _, loop) = SetUp();
        int[,] confusion = new int[2, 2];
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
            confusion[(int)batch[1][0], (int)model.call(batch[0])[0]]++;
        }

        double hits = loop.Sum(confusion[1, 1]);
        if (loop.IsMain) File.WriteAllText("hits.txt", $"{hits}");
    }

    [Description("Register(() => count)")]
    public static void Counter_that_divides_a_registered_sum_for_a_file()
    {
        var (model, _, loop) = SetUp();
        double total = 0;
        int count = 0;
        loop.ExtraState.Register(() => total);
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            total += loop.Step(Loss(model, batch));
            count++;
        }

        if (loop.IsMain) File.WriteAllText("loss.txt", $"{total / count}");
    }

    [Description("count the batches yourself")]
    public static void Index_that_ends_in_a_file()
    {
        var (model, _, loop) = SetUp();
        foreach ((int index, IList<Tensor> batch) in loop.Batches(Loader).Index())
        {
            float loss = loop.Step(Loss(model, batch));
            if (loop.IsMain) File.AppendAllText("losses.csv", $"{index},{loss}\n");
        }
    }

    [Description("Register(() => history)")]
    public static void History_that_ends_in_a_file()
    {
        var (model, optimizer, loop) = SetUp();
        List<double> history = [];
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            history.Add(Validate(loop, model));
        }

        if (loop.IsMain) File.WriteAllLines("losses.txt", history.Select(static loss => $"{loss}"));
    }

    [Description("Register(() => total)")]
    public static void Sum_that_ends_in_a_file()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            double loss = loop.Mean(Train(loop, model, optimizer));
            if (loop.IsMain) File.AppendAllText("losses.txt", $"{loss}\n");
        }
    }

    [Description("Register(() => total)")]
    public static void Sum_that_reaches_a_file_through_a_record()
    {
        var (model, optimizer, loop) = SetUp();
        List<EpochResult> results = [];
        loop.ExtraState.Register(() => results);
        foreach (int epoch in loop.Epochs(10)) results.Add(new EpochResult(epoch, loop.Mean(Train(loop, model, optimizer))));
        if (loop.IsMain) File.WriteAllLines("losses.txt", results.Select(static result => $"{result.Epoch},{result.Loss}"));
    }

    [Description("append: true")]
    public static void Log_that_every_start_empties()
    {
        var (model, optimizer, loop) = SetUp();
        using TextWriter log = loop.IsMain ? new StreamWriter("log.txt") : TextWriter.Null;
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            log.WriteLine(Validate(loop, model));
        }
    }

    [Description("if (!File.Exists(path))")]
    public static void Header_that_replaces_the_earlier_lines()
    {
        var (model, optimizer, loop) = SetUp();
        if (loop.IsMain) File.WriteAllText("log.csv", "epoch\n");
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            if (loop.IsMain) File.AppendAllText("log.csv", $"{epoch}\n");
        }
    }

    [Description("as in loop.Save(path, generator)")]
    public static void Shortcut_that_saves_the_first_model_twice()
    {
        Sequential model = CreateModel(), critic = CreateModel();
        using Adam optimizer = optim.Adam(model.parameters()), ofCritic = optim.Adam(critic.parameters());
        using var loop = new DistributedLoop(model, optimizer);
        loop.Add(critic, ofCritic);
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(critic, batch), optimizer: ofCritic);
            loop.Step(Loss(model, batch), optimizer: optimizer);
        }

        loop.Save("generator.bin");
        loop.Save("critic.bin");
    }

    [Description("best.load_state_dict(model.state_dict());")]
    public static void Best_copy_that_is_only_tested()
    {
        var (model, optimizer, loop) = SetUp();
        Sequential best = model;
        double bestLoss = double.MaxValue;
        loop.ExtraState.Register(() => bestLoss);
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            double loss = Validate(loop, model);
            if (loss >= bestLoss) continue;
            bestLoss = loss;
            best = CreateModel();
            best.load_state_dict(model.state_dict());
        }

        Console.WriteLine(Loss(best).item<float>());
    }

    [Description("best.load_state_dict(model.state_dict());")]
    public static void Registered_variable_that_gets_another_model()
    {
        var (model, optimizer, loop) = SetUp();
        Sequential best = model;
        loop.ExtraState.Register(() => best);
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            if (Validate(loop, model) > 1) continue;
            best = CreateModel();
            best.load_state_dict(model.state_dict());
        }

        loop.Save("best.bin", best);
    }

    [Description("Register(() => best);")]
    public static void Best_weights_that_are_only_tested()
    {
        var (model, optimizer, loop) = SetUp();
        Sequential best = CreateModel();
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            if (Validate(loop, model) < 1) best.load_state_dict(model.state_dict());
        }

        Console.WriteLine(Loss(best).item<float>());
    }

    [Description("Register(() => history);")]
    public static void History_in_a_dictionary_of_lists()
    {
        var (model, optimizer, loop) = SetUp();
        Dictionary<string, List<double>> history = new() { ["epoch"] = [], ["validation"] = [] };
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            history["epoch"].Add(epoch);
            history["validation"].Add(Validate(loop, model));
        }

        if (loop.IsMain) File.WriteAllLines("history.csv", history.Select(static row => $"{row.Key},{string.Join(',', row.Value)}"));
    }

    [Description("Register(() => log);")]
    public static void Best_score_in_a_dictionary_of_objects()
    {
        var (model, optimizer, loop) = SetUp();
        Dictionary<string, object> log = [];
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            double loss = Validate(loop, model);
            if (loss < 1) log["good"] = loss;
        }

        if (loop.IsMain) File.WriteAllText("log.json", System.Text.Json.JsonSerializer.Serialize(log));
    }

    [Description("AutoFlush")]
    public static void Log_that_only_its_disposal_writes()
    {
        var (model, optimizer, loop) = SetUp();
        using StreamWriter? log = loop.IsMain ? new StreamWriter("log.txt", append: true) : null;
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            log?.WriteLine(epoch);
        }
    }

    [Description("Register(() => losses);")]
    public static void History_that_is_written_by_its_index()
    {
        var (model, optimizer, loop) = SetUp();
        List<double> losses = [];
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            losses.Add(Validate(loop, model));
        }

        if (loop.IsMain) File.WriteAllLines("losses.csv", Enumerable.Range(0, 10).Select(epoch => $"{epoch},{losses[epoch]}"));
    }

    private sealed record EpochResult(int Epoch, double Loss);

    private sealed class Experiment
    {
        private readonly Sequential model = CreateModel();
        private double bestLoss = double.MaxValue;

        public void Run()
        {
            using Adam optimizer = optim.Adam(model.parameters());
            using var loop = new DistributedLoop(model, optimizer);
            foreach (int epoch in loop.Epochs(10))
            {
                Train(loop, model, optimizer);
                if (HasImproved(Validate(loop, model))) loop.Save("best.bin");
            }
        }

        private bool HasImproved(double loss)
        {
            if (loss >= bestLoss) return false;
            bestLoss = loss;
            return true;
        }
    }
}
