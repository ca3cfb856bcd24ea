using System.Diagnostics;
using TorchSharp;
using TorchSharp.Modules;
using static Skein.Training.Tests.ProgramParts;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Ports that are right on several ranks and after a resume, so the review must accept them.</summary>
internal static class RightPrograms
{
    public static void Printed_sums_and_counters()
    {
        var (model, _, loop) = SetUp();
        int steps = 0;
        double running = 0;
        var watch = Stopwatch.StartNew();
        foreach (int epoch in loop.Epochs(10))
        {
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                running += loop.Step(Loss(model, batch));
                if (double.IsNaN(running)) throw new InvalidOperationException("diverged");
                if (++steps % 100 != 0) continue;
                if (loop.IsMain) Console.WriteLine($"{epoch} {steps}: {running / 100} after {watch.Elapsed}");
                loop.Log("running", running);
                running = 0;
            }
        }
    }

    public static void Files_of_gathered_rows_and_of_samples_with_the_layout_of_a_batch()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Tensor input = batch[0];
            loop.Step(Loss(model, batch));
            Tensor all = loop.Gather(input);
            if (!loop.IsMain) continue;
            all.save("batch.dat");
            model.call(randn([64, input.shape[1], input.size(2)], input.dtype, input.device)).save("samples.dat");
            input.unbind(0)[0].save("first.dat");
            File.WriteAllText("first.txt", $"{input.data<float>()[0]} {input.data<float>().ToArray()[1]}");
        }
    }

    public static void Sum_over_this_ranks_rows_against_all_rows()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Tensor local = model.call(batch[0]);
            Tensor all = loop.Gather(local);
            loop.Step(loop.Sum(local.matmul(all.t()).sum()));
            if (all.mean().ToDouble() < 0) break;
            Console.WriteLine(loop.Sum(1));
        }
    }

    public static void Random_of_each_epoch_that_shuffles_and_then_samples_on_the_main_rank()
    {
        var (model, _, loop) = SetUp();
        var generator = new Random(1);
        foreach (int epoch in loop.Epochs(10))
        {
            generator = new Random(epoch);
            int[] order = [.. Enumerable.Range(0, 32).OrderBy(_ => generator.Next())];
            foreach (int[] rows in loop.Batches(order.Chunk(8))) loop.Step(model.call(tensor(rows)).mean());
            if (loop.IsMain) Console.WriteLine(generator.Next());
        }
    }

    public static void Batch_of_files_that_it_reads()
    {
        var (model, _, loop) = SetUp();
        foreach (string[] files in loop.Batches(Directory.GetFiles("data").Chunk(8)))
        {
            loop.Step(model.call(tensor([.. files.Select(static file => File.Open(file, FileMode.Open).ReadByte())])).mean());
        }
    }

    public static void Log_of_a_combined_loss_and_of_the_first_sample()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Tensor loss = model.call(batch[0]).abs().mean();
            loss.backward();
            double value = loss.ToDouble();
            value = loop.Mean(value);
            if (loop.IsMain) File.AppendAllText("loss.csv", $"{value} {batch[1][0].ToDouble()}\n");
        }
    }

    public static void Variable_that_is_summed_in_every_batch()
    {
        var (model, _, loop) = SetUp();
        double count = 0;
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
            count = batch[0].shape[0];
            count = loop.Sum(count);
            Console.WriteLine(loop.Sum(loop.Mean(count) * batch[0].shape[0]));
        }
    }

    public static void Mean_on_both_sides_of_the_main_rank()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            float loss = loop.Step(Loss(model, batch));
            if (loop.IsMain) Console.WriteLine(loop.Mean(loss));
            else loop.Mean(loss);
            if (!loop.IsMain) continue;
            Console.WriteLine(loss);
        }

        loop.Sum(1);
    }

    public static void Flag_that_leaves_both_loops()
    {
        var (model, _, loop) = SetUp();
        bool stop = false;
        foreach (int epoch in loop.Epochs(10))
        {
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                if (loop.Step(Loss(model, batch)) > 0.01) continue;
                stop = true;
                break;
            }

            if (stop) break;
        }
    }

    public static void Validation_data_that_rewinds_itself()
    {
        var (model, _, loop) = SetUp();
        var validation = new RewindingBatches();
        foreach (int epoch in loop.Epochs(10))
        {
            foreach (IList<Tensor> batch in loop.Batches(Loader)) loop.Step(Loss(model, batch));
            double loss = 0;
            foreach (Tensor batch in validation.Read()) loss += model.call(batch).mean().ToDouble();
            if (loss < 0.01) break;
        }
    }

    public static void Printed_tensor_sum_and_history()
    {
        var (model, _, loop) = SetUp();
        List<double> history = [];
        foreach (int epoch in loop.Epochs(10))
        {
            Tensor total = zeros(1);
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                Tensor loss = Loss(model, batch);
                loop.Step(loss);
                total.add_(loss.detach());
            }

            history.Add(total.ToDouble());
        }

        Console.WriteLine(string.Join(',', history));
        loop.Save("model.bin");
    }

    public static void Best_loss_that_is_only_printed()
    {
        var (model, optimizer, loop) = SetUp();
        double best = double.MaxValue;
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            best = Math.Min(best, Validate(loop, model));
        }

        Console.WriteLine(best);
        loop.Save("model.bin");
    }

    public static void Registered_best_loss()
    {
        var (model, optimizer, loop) = SetUp();
        double best = double.MaxValue;
        loop.ExtraState.Register(() => best);
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            double loss = Validate(loop, model);
            if (loss >= best) continue;
            best = loss;
            loop.Save("best.bin");
        }
    }

    public static void Counter_registered_with_delegates()
    {
        var (model, _, loop) = SetUp();
        int count = 0;
        loop.ExtraState.Register("updates", () => count, value => count = (int)value);
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch) * count++);
        }
    }

    public static void Registered_tracker()
    {
        var (model, optimizer, loop) = SetUp();
        var stopper = new EarlyStopping(3);
        loop.ExtraState.Register(() => stopper);
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            if (stopper.ShouldStop(Validate(loop, model))) break;
        }
    }

    public static void Validation_sum_for_a_plateau_scheduler()
    {
        Sequential model = CreateModel();
        using Adam optimizer = optim.Adam(model.parameters());
        var scheduler = optim.lr_scheduler.ReduceLROnPlateau(optimizer);
        using var loop = new DistributedLoop(model, optimizer, scheduler);
        foreach (int epoch in loop.Epochs(10))
        {
            Console.WriteLine(Train(loop, model, optimizer));
            scheduler.step(Validate(loop, model));
        }
    }

    public static void Sum_that_is_reset_after_its_use()
    {
        var (model, optimizer, loop) = SetUp();
        double sum = 0;
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            foreach (IList<Tensor> batch in loop.Batches(Loader)) sum += Loss(model, batch).ToDouble();
            if (loop.Sum(sum) < 0.1) break;
            sum = 0;
        }
    }

    public static void One_meter_for_training_and_validation()
    {
        var (model, _, loop) = SetUp();
        var meter = new Meter();
        foreach (int epoch in loop.Epochs(10))
        {
            meter.Reset();
            foreach (IList<Tensor> batch in loop.Batches(Loader)) meter.Add(loop.Step(Loss(model, batch)));
            Console.WriteLine(meter.Mean);
            meter.Reset();
            foreach (IList<Tensor> batch in loop.Batches(Loader)) meter.Add(Loss(model, batch).ToDouble());
            if (loop.Mean(meter.Mean) < 0.1) break;
        }
    }

    public static void One_helper_for_training_and_validation()
    {
        var (model, _, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            Console.WriteLine(Run(trains: true));
            if (Run(trains: false) < 0.1) break;
        }

        double Run(bool trains)
        {
            double sum = 0;
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                Tensor loss = Loss(model, batch);
                if (trains && !loss.isnan().item<bool>()) loop.Step(loss);
                sum += loss.ToDouble();
            }

            return loop.Sum(sum);
        }
    }

    public static void Metrics_in_a_tuple_and_a_dictionary()
    {
        var (model, optimizer, loop) = SetUp();
        Dictionary<string, double> metrics = [];
        foreach (int epoch in loop.Epochs(10))
        {
            (double training, double validation) = RunEpoch();
            metrics["training"] = training;
            metrics["validation"] = validation;
            if (validation < 0.1 || metrics["validation"] > 100) break;
        }

        (double, double) RunEpoch() => (Train(loop, model, optimizer), Validate(loop, model));
    }

    public static void Latest_entry_of_a_history()
    {
        var (model, optimizer, loop) = SetUp();
        List<double> history = [];
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            history.Add(Validate(loop, model));
            if (history[^1] < 0.1) break;
        }
    }

    public static void Values_from_the_index()
    {
        var (model, optimizer, loop) = SetUp();
        double rate = 0.1, weight = 0;
        int last = 0;
        foreach (int epoch in loop.Epochs(10))
        {
            if (epoch >= 5) weight = 0.5;
            rate = 0.1 * Math.Pow(0.9, epoch);
            foreach (var group in optimizer.ParamGroups) group.LearningRate = rate;
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                loop.Step(Loss(model, batch) * weight);
            }

            last = epoch;
        }

        loop.Save($"model-{last}.bin");
    }

    public static void Accumulation_by_the_batch_index()
    {
        var (model, optimizer, loop) = SetUp();
        foreach ((int index, IList<Tensor> batch) in loop.Batches(Loader).Index())
        {
            Loss(model, batch).backward();
            if (index % 4 != 3) continue;
            optimizer.step();
            optimizer.zero_grad();
        }
    }

    public static void Last_loss_of_an_epoch()
    {
        var (model, _, loop) = SetUp();
        float last = 0;
        foreach (int epoch in loop.Epochs(10))
        {
            foreach (IList<Tensor> batch in loop.Batches(Loader)) last = loop.Step(Loss(model, batch));
            if (last < 0.1) break;
        }
    }

    public static void Validation_in_every_fifth_epoch()
    {
        var (model, optimizer, loop) = SetUp();
        double loss = 0;
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            if (epoch % 5 == 0) loss = Validate(loop, model);
            if (epoch % 5 == 0 && loss < 0.1) loop.Save("good.bin");
        }
    }

    public static void Counter_that_decides_on_printed_samples()
    {
        var (model, _, loop) = SetUp();
        int count = 0;
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
            if (count++ % 50 != 0) continue;
            model.eval();
            using (no_grad()) Console.WriteLine(Loss(model).ToDouble());
            model.train();
        }
    }

    public static void Saves_by_the_clock()
    {
        var (model, _, loop) = SetUp();
        var watch = Stopwatch.StartNew();
        long saved = 0;
        foreach (int step in loop.Steps(1000))
        {
            loop.Step(Loss(model));
            if (watch.ElapsedMilliseconds - saved < 60_000) continue;
            saved = watch.ElapsedMilliseconds;
            loop.Save("latest.bin");
        }
    }

    public static void Cached_mask()
    {
        var (model, _, loop) = SetUp();
        Tensor? mask = null;
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            mask ??= ones(4, 4).tril();
            loop.Step(model.call(batch[0].matmul(mask)).mean());
        }
    }

    public static void Reused_buffers()
    {
        var (model, _, loop) = SetUp();
        Tensor noise = empty(8, 4);
        float[] values = new float[32];
        foreach (int step in loop.Steps(1000))
        {
            noise.normal_();
            for (int i = 0; i < values.Length; i++) values[i] = step + i;
            loop.Step(model.call(noise + tensor(values).view(8, 4)).mean());
        }
    }

    public static void Random_numbers_that_need_no_state()
    {
        var (model, _, loop) = SetUp();
        var unseeded = new Random();
        foreach (int epoch in loop.Epochs(10))
        {
            var seeded = new Random(epoch);
            int[] order = [.. Enumerable.Range(0, 32)];
            seeded.Shuffle(order);
            foreach (int[] rows in loop.Batches(order.Chunk(8))) loop.Step(Loss(model) * rows[0] * unseeded.NextDouble());
        }
    }

    public static void Registered_average_model()
    {
        var (model, _, loop) = SetUp();
        Sequential average = CreateModel();
        loop.ExtraState.Register("ema", average);
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
            UpdateAverage(average, model);
        }

        loop.Save("average.bin", average);
    }

    public static void Weights_that_are_pulled_to_a_fixed_model()
    {
        var (model, _, loop) = SetUp();
        Sequential anchor = CreateModel();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
            UpdateAverage(model, anchor);
            foreach (Parameter weights in model.parameters()) weights.clamp_(-1, 1);
        }
    }

    public static void Copy_for_evaluation()
    {
        var (model, optimizer, loop) = SetUp();
        Sequential copy = CreateModel();
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            copy.load_state_dict(model.state_dict());
            if (Validate(loop, copy) < 0.1) break;
        }
    }

    public static void Own_backward_with_clipping_and_a_mask()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            optimizer.zero_grad();
            Loss(model, batch).backward();
            nn.utils.clip_grad_norm_(model.parameters(), 1);
            foreach (Parameter weights in model.parameters()) weights.grad!.mul_(weights.ne(0));
            optimizer.step();
        }
    }

    public static void Branch_without_the_shortcut(bool usesStep)
    {
        var (model, optimizer, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            if (usesStep)
            {
                loop.Step(Loss(model, batch));
                continue;
            }

            optimizer.zero_grad();
            Loss(model, batch).backward();
            nn.utils.clip_grad_value_(model.parameters(), 1);
            optimizer.step();
        }
    }

    public static void Leftover_zero_grad()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            optimizer.zero_grad();
            foreach (Parameter weights in model.parameters()) weights.grad?.zero_();
            loop.Step(Loss(model, batch));
        }
    }

    public static void Adversarial_inputs_with_their_own_optimizer()
    {
        var (model, _, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Parameter change = nn.Parameter(zeros_like(batch[0]));
            using SGD attack = optim.SGD([change], 0.1);
            (-model.call(batch[0] + change).mean()).backward();
            attack.step();
            loop.Step(model.call(batch[0] + change.grad!.sign()).mean());
        }
    }

    public static void Pretraining_without_the_loop()
    {
        Sequential model = CreateModel();
        using SGD first = optim.SGD(model.parameters(), 0.1);
        for (int i = 0; i < 10; i++)
        {
            Loss(model).backward();
            first.step();
        }

        using var loop = new DistributedLoop(model, optim.Adam(model.parameters()));
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            loop.Step(Loss(model, batch));
        }
    }

    public static void Optimizer_chosen_by_an_option(bool usesAdam)
    {
        Sequential model = CreateModel();
        optim.Optimizer optimizer = optim.SGD(model.parameters(), 0.1);
        if (usesAdam) optimizer = optim.Adam(model.parameters());
        var scheduler = usesAdam ? null : optim.lr_scheduler.StepLR(optimizer, 2);
        using var loop = new DistributedLoop(model, optimizer, scheduler);
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            scheduler?.step();
        }
    }

    public static void Later_optimizer_in_the_same_variable()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10)) Train(loop, model, optimizer);
        optimizer = optim.SGD(model.parameters(), 0.1);
        Loss(model).backward();
        optimizer.step();
    }

    public static void Training_sum_that_stops_only_a_diverged_run()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            if (double.IsNaN(Train(loop, model, optimizer))) break;
        }
    }

    public static void Registered_tracker_in_a_list_of_rules()
    {
        var (model, optimizer, loop) = SetUp();
        EarlyStopping tracker = new(3);
        loop.ExtraState.Register(() => tracker);
        List<IStopRule> rules = [new LowLoss(), tracker];
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            double loss = Validate(loop, model);
            if (rules.Exists(rule => rule.ShouldStop(loss))) break;
        }
    }

    public static void Gan_with_both_models()
    {
        Sequential model = CreateModel(), critic = CreateModel();
        using Adam optimizer = optim.Adam(model.parameters()), ofCritic = optim.Adam(critic.parameters());
        using var loop = new DistributedLoop(model, optimizer);
        loop.Add(critic, ofCritic);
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

    public static void Indices_that_are_only_printed()
    {
        var (model, _, loop) = SetUp();
        foreach ((int step, IList<Tensor> batch) in loop.Batches(Loader).Index())
        {
            float loss = loop.Step(Loss(model, batch));
            if (step % 10 == 0) Console.WriteLine($"{step}: {loss}");
        }

        foreach ((IList<Tensor> batch, int step) in loop.Batches(Loader).Select(static (batch, step) => (batch, step)))
        {
            float loss = loop.Step(Loss(model, batch));
            if (step % 10 == 0) Console.WriteLine($"{step}: {loss}");
        }
    }

    public static void Mask_that_follows_the_shape()
    {
        var (model, _, loop) = SetUp();
        Tensor mask = ones(8, 1);
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            if (batch[0].shape[0] != 8) mask = ones(batch[0].shape[0], 1);
            loop.Step((model.call(batch[0]) * mask).mean());
        }
    }

    public static void One_model_with_two_optimizers_in_two_files()
    {
        Sequential model = CreateModel();
        using Adam optimizer = optim.Adam(model.parameters()), second = optim.Adam(model.parameters());
        using var loop = new DistributedLoop(model, optimizer);
        loop.Add(model, second);
        foreach (IList<Tensor> batch in loop.Batches(Loader)) loop.Step(Loss(model, batch));
        loop.Save("model.bin");
        loop.Save("model.safetensors");
    }

    public static void Local_loss_that_skips_a_batch_or_shows_divergence()
    {
        var (model, _, loop) = SetUp();
        foreach ((int index, IList<Tensor> batch) in loop.Batches(Loader).Index())
        {
            Tensor loss = Loss(model, batch);
            if (float.IsNaN(loss.item<float>())) break;
            if (loss.item<float>() > 100) continue;
            loop.Step(loss);
            if (index % 100 == 0) loop.Save("latest.bin");
        }
    }

    public static void Optimizer_that_every_epoch_chooses()
    {
        Sequential model = CreateModel();
        optim.Optimizer first = optim.SGD(model.parameters(), 0.1), second = optim.Adam(model.parameters()), optimizer = first;
        using var loop = new DistributedLoop(model, first);
        loop.Add(model, second);
        foreach (int epoch in loop.Epochs(10))
        {
            if (epoch >= 5) optimizer = second;
            foreach (IList<Tensor> batch in loop.Batches(Loader)) LoopKit.StepAlone(Loss(model, batch), optimizer);
        }

        foreach (int epoch in loop.Epochs(10))
        {
            optimizer = epoch == 5 ? second : first;
            foreach (IList<Tensor> batch in loop.Batches(Loader)) LoopKit.StepAlone(Loss(model, batch), optimizer);
        }
    }

    public static void Guard_against_a_huge_loss()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (IList<Tensor> batch in loop.Batches(Loader))
        {
            Tensor loss = Loss(model, batch);
            float value = loss.item<float>();
            if (float.IsNaN(value) || value > 1e6) break;
            if (loss.ToDouble() >= 1000) return;
            LoopKit.StepAlone(loss, optimizer);
        }
    }

    public static void Local_ratio_that_is_averaged()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            long correct = 0, count = 0;
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                correct += model.call(batch[0]).round().eq(batch[1]).sum().ToInt64();
                count += batch[0].size(0);
            }

            double accuracy = loop.Mean((double)correct / count);
            Console.WriteLine(accuracy);
            if (accuracy > 0.99) break;
        }
    }

    public static void Sums_that_are_combined_in_their_variables()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            Train(loop, model, optimizer);
            float loss = 0;
            foreach (IList<Tensor> batch in loop.Batches(Loader)) loss += Loss(model, batch).item<float>();
            loss = (float)loop.Mean(loss);
            Console.WriteLine(loss);
            if (loss < 0.1) break;
        }
    }

    public static void Evaluation_that_every_rank_gets_whole()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            double training = Train(loop, model, optimizer);
            double validation = 0;
            foreach (IList<Tensor> batch in loop.Batches(Loader)) validation += Loss(model, batch).ToDouble();
            Console.WriteLine($"{training} {validation}");
            if (validation < 0.1) break;
        }
    }

    public static void Files_of_one_rank_or_with_their_own_names()
    {
        File.WriteAllText("cache.txt", "");
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10)) Train(loop, model, optimizer);
        File.WriteAllText($"rank-{loop.Rank}.txt", "");
        string copy = Path.GetTempFileName();
        model.save(copy);
        using var memory = new MemoryStream();
        model.save(memory);
        using StreamWriter? log = loop.IsMain ? new StreamWriter("log.txt") : null;
        Report(loop.IsMain);
        if (!loop.IsMain) return;
        model.save("model.bin");

        static void Report(bool writes)
        {
            if (writes) File.WriteAllText("report.txt", "");
        }
    }

    public static void Logs_that_a_resume_continues()
    {
        var (model, optimizer, loop) = SetUp();
        if (loop.IsMain && !File.Exists("log.csv")) File.WriteAllText("log.csv", "epoch\n");
        if (loop.IsMain) File.WriteAllText("settings.txt", "");
        using TextWriter log = loop.IsMain ? new StreamWriter("log.txt", append: true) { AutoFlush = true } : TextWriter.Null;
        foreach (int epoch in loop.Epochs(10))
        {
            Console.WriteLine(Train(loop, model, optimizer));
            log.WriteLine(Validate(loop, model));
            if (loop.IsMain) File.AppendAllText("log.csv", $"{epoch}\n");
        }
    }

    public static void Marker_and_the_steps_of_this_process_in_files()
    {
        var (model, _, loop) = SetUp();
        int steps = 0;
        foreach (int epoch in loop.Epochs(10))
        {
            foreach (IList<Tensor> batch in loop.Batches(Loader))
            {
                loop.Step(Loss(model, batch));
                steps++;
            }

            if (!File.Exists("started")) File.WriteAllText("started", "");
        }

        if (loop.IsMain) File.WriteAllText("steps.txt", $"{steps}");
    }

    public static async Task Async_epochs()
    {
        var (model, optimizer, loop) = SetUp();
        foreach (int epoch in loop.Epochs(10))
        {
            double loss = 0;
            await Task.Yield();
            Train(loop, model, optimizer);
            loss += await ValidateAsync();
            await Task.Yield();
            if (loss < 0.1) break;
        }

        async Task<double> ValidateAsync()
        {
            await Task.Yield();
            return Validate(loop, model);
        }
    }

    private sealed class RewindingBatches
    {
        private int index;

        public IEnumerable<Tensor> Read()
        {
            while (index < 4) yield return full([8, 4], index++);
            index = 0;
        }
    }
}
